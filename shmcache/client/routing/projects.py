"""Finds the project that a module or a directory belongs to (docs/guides/auto-start.md#projects).

The result depends on where the code is, not on how a process was started, so that all processes agree.
"""

import contextlib
import functools
import json
import os
import re
import stat
import sys
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from pathlib import Path
from types import FrameType
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

Namespace = Mapping[str, Any]
"""A module's global variables."""

_PACKAGING: Final = ("pyproject.toml", "setup.py", "setup.cfg")
_APPLICATIONS: Final = ("Procfile", "requirements.txt", "Pipfile", "uv.lock")
_IN_HOME: Final = ("pyproject.toml", "Procfile")
"""A repository of dotfiles or a stray file in a home directory must not join the projects below it."""
_SPARE_LINKS: Final = ("previous", "release", "next")
"""Deployment tools keep them beside `current`, for the release before and after it."""
_REPOSITORIES: Final = (".git", ".hg")
SITES: Final = ("site-packages", "dist-packages")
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
        if part.parent.name in SITES or part.name in _recorded_in(part.parent):
            return part
    is_program = path.parent.name == "bin" and _has(path.parent.parent, f"lib/{_STANDARD_LIBRARY.name}")
    return path if is_program else None


@functools.cache
def _is_dependency(file: str) -> bool:
    return (part := _installed_as(file)) is not None and part.name not in _built_here(part.parent)


def _top_names(distribution: Path) -> set[str]:
    with contextlib.suppress(OSError, ValueError):
        rows = (distribution / "RECORD").read_text().splitlines()
        return {row.partition(",")[0].partition("/")[0] for row in rows}
    return set()


@functools.cache
def _recorded_in(directory: Path) -> set[str]:
    """The packages that pip has installed in this target directory."""
    return {name for one in directory.glob("*.dist-info") for name in _top_names(one)}


@functools.cache
def _built_here(site: Path) -> dict[str, str]:
    """The packages that were installed from a local path, as by `pip install .`, and that path (PEP 610)."""
    sources: dict[str, str] = {}
    for origin in site.glob("*.dist-info/direct_url.json"):
        with contextlib.suppress(OSError, ValueError, KeyError):
            url = json.loads(origin.read_text())["url"]
            # conda's packages record the path on their build machine.
            if url.startswith("file://") and "conda" not in origin.with_name("INSTALLER").read_text():
                names = sorted(_top_names(origin.parent))
                sources |= dict.fromkeys(names, os.path.realpath(unquote(url.removeprefix("file://"))))
    return sources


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
    return _project_of_installed(part)


def _project_of_installed(part: Path) -> str:
    part = Path(os.path.realpath(part.parent), part.name)
    # A virtual environment in a project's root is part of it. Others may have several applications.
    root = next((above.parent for above in part.parents if _has(above, "pyvenv.cfg")), None)
    if root and _marked_root(root) == root:
        return deployed_path(str(_root_at(root)))
    return deployed_path(str(part))


@functools.cache
def _project_at(directory: Path, package_depth: int = 0) -> str:
    root = _root_at(directory, package_depth)
    # The scripts of a checkout share with the package that this environment has installed from it.
    for site in (Path(entry) for entry in sys.path if os.path.basename(entry) in SITES):
        for name, source in _built_here(site).items():
            if source == str(root) and name.isidentifier() and _has(site / name, "__init__.py"):
                return _project_of_installed(site / name)
    return deployed_path(str(root))


def _root_at(directory: Path, package_depth: int = 0) -> Path:
    if (root := _marked_root(directory)) is None:
        outside = [directory, *directory.parents][package_depth:]
        root = next((one for one in outside if not _has(one, "__init__.py")), directory)
    return root.parent if root.name in ("src", "scripts") and not _has(root, *_REPOSITORIES) else root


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
    roots = (
        one
        for names in (_PACKAGING, _APPLICATIONS, _REPOSITORIES)
        for one in above
        if _has(one, *(name for name in names if name in _IN_HOME or not _is_home(one)))
    )
    root = next(roots, None)
    site = next(filter(_is_django_site, above[: above.index(root)] if root else above), None)
    if root is None or site is None:
        return root or site
    # `django-admin startproject` puts a site below its project's root. Several sites are several projects.
    beside = root.glob("/".join("*" * len(site.relative_to(root).parts)) + "/manage.py")
    return site if any(one.parent != site and _is_django_site(one.parent) for one in beside) else root


def _is_django_site(directory: Path) -> bool:
    try:
        return b"execute_from_command_line" in (directory / "manage.py").read_bytes()
    except OSError:
        return False


def _is_home(directory: Path) -> bool:
    """`HOME` cannot tell: it differs between the processes of a project, and may be the project's root."""
    return directory.parent.name in ("home", "Users") or directory == Path("/root")


def deployed_path(path: str) -> str:
    """The real path, or the path through a link above it that selects a release.

    Python and the kernel resolve such a link before the application runs, so it has to be searched for.
    """
    real = Path(os.path.realpath(path))
    for directory in real.parents:
        if not (links := sorted(_release_links(directory, real))):
            continue
        # Staging and production may run one release. Only the way to it tells them apart.
        ways = [Path(os.environ.get("PWD", "/"), way) for way in (*sys.argv[:1], *sys.path, sys.prefix)]
        exact = [one for one in links if one.is_exact]
        used = [one for one in exact or links if any(way.is_relative_to(one.link) for way in ways)]
        if len(chosen := used or exact or links) > 1 and not used:
            chosen = [one for one in chosen if one.link.name == "current"]
        return str(chosen[0].link / chosen[0].rest if chosen else real)
    return str(real)


class _Way(NamedTuple):
    link: Path
    rest: Path
    """The path below the release."""
    is_exact: bool
    """False if the link selects another release. The previous one's processes outlast a deployment."""


def _is_release_link(name: str, target: Path) -> bool:
    """Other links are shortcuts, such as `latest`, which may lead to an unrelated project tomorrow."""
    is_in_releases = target.parent.name == "releases" and name not in _SPARE_LINKS
    return name == "current" or is_in_releases or target.name.startswith(f"{name}-")


def _series(release: str) -> str:
    """A release's name without its number, time or commit: `shop-1` and `blog-1` are unrelated."""
    return re.sub(r"[0-9a-f]{7,}.*|v?\d.*", "", release)


def _release_links(directory: Path, real: Path) -> Iterator[_Way]:
    """Those in the directory that lead down towards `real`, or to another entry of its `releases`."""
    below = real.relative_to(directory).parts
    is_release = below[0] == "releases" and len(below) > 1
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        for link in filter(os.DirEntry.is_symlink, entries):
            with contextlib.suppress(OSError):
                text = Path(os.readlink(link))
                # Unrelated links are not resolved, because they may lead to a mount that hangs.
                is_related = text.name in below or (is_release and text.parent.name == "releases")
                if not is_related or not _is_release_link(link.name, text):
                    continue
                target = Path(os.path.realpath(link))
                if link.stat(follow_symlinks=False).st_uid not in (0, os.geteuid(), target.stat().st_uid):
                    continue
                if real.is_relative_to(target):
                    yield _Way(Path(link), real.relative_to(target), is_exact=True)
                elif (
                    is_release
                    and target.parent == directory / "releases"
                    and _series(target.name) == _series(below[1])
                ):
                    yield _Way(Path(link), Path(*below[2:]), is_exact=False)
