"""Finds the project that a module or a directory belongs to (docs/guides/auto-start.md#projects).

The result depends on where the code is, not on how a process was started, so that all processes agree.
"""

import contextlib
import functools
import os
import stat
import sys
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from pathlib import Path
from types import FrameType
from typing import Any, Final

Namespace = Mapping[str, Any]
"""A module's global variables."""

_PACKAGING: Final = ("pyproject.toml", "setup.py", "setup.cfg")
_APPLICATIONS: Final = ("manage.py", "requirements.txt", "Pipfile", "uv.lock")
_REPOSITORIES: Final = (".git", ".hg")
_STANDARD_LIBRARY: Final = Path(os.__file__).parent
_application: ContextVar[Namespace | None] = ContextVar("application", default=None)


@contextlib.contextmanager
def created_for(module: Namespace | None) -> Iterator[None]:
    """Caches that the block creates belong to this module's project, whoever the caller is."""
    token = _application.set(module)
    try:
        yield
    finally:
        _application.reset(token)


def current_project() -> str:
    """That of the nearest caller outside the dependencies, or else of the nearest installed one."""
    if (module := _application.get()) is None:
        for caller in _callers():
            if is_application(caller):
                return _project_of(caller)
            if module is None and _file_of(caller):
                module = caller
    return _project_of(module or {})


def _callers() -> Iterator[Namespace]:
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        yield frame.f_globals
        frame = frame.f_back
    # A thread or a pool's worker does not have the script on its stack.
    if _file_of(main := getattr(sys.modules.get("__main__"), "__dict__", {})):
        yield main


def _file_of(module: Namespace) -> str:
    """Empty for a prompt, generated code, shmcache and the standard library."""
    file = str(module.get("__file__") or "")
    if file.startswith("<") or str(module.get("__name__")).partition(".")[0] == "shmcache":
        return ""
    return "" if file.startswith(f"{_STANDARD_LIBRARY}/") and not _installed_as(file) else file


def is_application(module: Namespace) -> bool:
    if file := _file_of(module):
        return not _is_dependency(file)
    # multiprocessing starts its workers with `python -c`, which is not the user's prompt.
    entry = module.get("spawn_main", module.get("main"))
    is_worker = str(getattr(entry, "__module__", "")).startswith("multiprocessing.")
    return (
        module.get("__name__") == "__main__" and str(module.get("__file__", "<"))[:1] == "<" and not is_worker
    )


@functools.cache
def _installed_as(file: str) -> Path | None:
    """The package, module or program of a Python environment that this file is part of."""
    path = Path(file)
    for part in (path, *path.parents):
        if part.parent.name in ("site-packages", "dist-packages"):
            return part
    is_program = path.parent.name == "bin" and _has(path.parent.parent, f"lib/{_STANDARD_LIBRARY.name}")
    return path if is_program else None


@functools.cache
def _is_dependency(file: str) -> bool:
    return (part := _installed_as(file)) is not None and part.name not in _built_here(part.parent)


@functools.cache
def _built_here(site: Path) -> set[str]:
    """The packages that were installed from a local path, as by `pip install .` (PEP 610)."""
    names: set[str] = set()
    for origin in site.glob("*.dist-info/direct_url.json"):
        with contextlib.suppress(OSError, ValueError):
            # conda's packages record the path on their build machine.
            if '"file:' in origin.read_text() and "conda" not in origin.with_name("INSTALLER").read_text():
                rows = origin.with_name("RECORD").read_text().splitlines()
                names.update(row.partition(",")[0].partition("/")[0] for row in rows)
    return names


def _project_of(module: Namespace) -> str:
    if not (file := _file_of(module)):
        return working_project()
    return _project_of_file(os.path.abspath(file), str(module.get("__package__") or ""))


def working_project() -> str:
    try:
        return _project_at(Path.cwd())
    except FileNotFoundError:
        return _project_at(Path(os.environ.get("PWD", "/")))


@functools.cache
def _project_of_file(file: str, package: str) -> str:
    if (part := _installed_as(file)) is None:
        parents = Path(os.path.realpath(file)).parents
        return _project_at(parents[0], package.count(".") + 1 if package else 0)
    part = Path(os.path.realpath(part.parent), part.name)
    # A virtual environment in a project's root is part of it. Others may have several applications.
    root = next((above.parent for above in part.parents if _has(above, "pyvenv.cfg")), None)
    return _project_at(root) if root and _marked_root(root) == root else deployed_path(str(part))


@functools.cache
def _project_at(directory: Path, package_depth: int = 0) -> str:
    if (root := _marked_root(directory)) is None:
        outside = [directory, *directory.parents][package_depth:]
        root = next((one for one in outside if not _has(one, "__init__.py")), directory)
    is_part = root.name in ("src", "scripts") and not _has(root, *_REPOSITORIES)
    return deployed_path(str(root.parent if is_part else root))


def _has(directory: Path, *names: str) -> bool:
    return any(os.path.exists(f"{directory}/{name}") for name in names)


def _marked_root(start: Path) -> Path | None:
    """The search stays within a repository, and below a directory in which all users write, such as /tmp."""
    above = []
    for directory in (start, *start.parents):
        if os.path.isdir(directory) and directory.stat().st_mode & stat.S_ISVTX:
            break
        above.append(directory)
        if _has(directory, *_REPOSITORIES):
            break
    # A repository of dotfiles or a stray file in the home directory must not join the projects below it.
    home = Path(os.path.realpath(os.path.expanduser("~")))
    own = [directory for directory in above if directory != home]
    searches = (own, _PACKAGING), (own, _APPLICATIONS), (own, _REPOSITORIES), (above, _PACKAGING[:1])
    return next((one for places, names in searches for one in places if _has(one, *names)), None)


def deployed_path(path: str) -> str:
    """The real path, or the path through a link above it that selects a release.

    Python and the kernel resolve such a link before the application runs, so it has to be searched for.
    """
    real = Path(os.path.realpath(path))
    for directory in real.parents:
        if not (paths := sorted(_paths_from(directory, real))):
            continue
        if len(paths) > 1:
            # Staging and production may run one release. Only the way to it tells them apart.
            ways = [Path(os.environ.get("PWD", "/"), way) for way in (*sys.argv[:1], *sys.path, sys.prefix)]
            used = [(link, rest) for way in ways for link, rest in paths if way.is_relative_to(link)]
            paths = used or [(link, rest) for link, rest in paths if link.name == "current"]
        return str(Path(*paths[0]) if paths else real)
    for release in (real, *real.parents):
        # The processes of the previous release run on after the link has moved.
        if release.parent.name == "releases" and os.path.islink(link := release.parent.with_name("current")):
            return str(link / real.relative_to(release))
    return str(real)


def _is_release_link(name: str, target: Path) -> bool:
    """Other links are shortcuts, such as `latest`, which may lead to an unrelated project tomorrow."""
    return name == "current" or target.parent.name == "releases" or target.name.startswith(f"{name}-")


def _paths_from(directory: Path, real: Path) -> Iterator[tuple[Path, Path]]:
    """Each release link in the directory that leads down towards `real`, with the rest of the path."""
    below = real.relative_to(directory).parts
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        for link in filter(os.DirEntry.is_symlink, entries):
            with contextlib.suppress(OSError):
                # Unrelated links are not resolved, because they may lead to a mount that hangs.
                if (text := Path(os.readlink(link))).name not in below or not _is_release_link(
                    link.name, text
                ):
                    continue
                target = Path(os.path.realpath(link))
                is_trusted = link.stat(follow_symlinks=False).st_uid in (
                    0,
                    os.geteuid(),
                    target.stat().st_uid,
                )
                if is_trusted and real.is_relative_to(target):
                    yield Path(link), real.relative_to(target)
