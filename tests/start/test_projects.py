"""Which processes share an auto-started instance. No server starts here: a cache shows its address."""

import hashlib
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from shmcache.client.routing import projects
from tests.support.words import environment

SHOW = "import shmcache; print(shmcache.Cache()._state.url)\n"
MANAGE = f"{SHOW}# execute_from_command_line"
SITE = f"lib/python3.{sys.version_info.minor}/site-packages"


@pytest.fixture(autouse=True)
def _no_project_above(tmp_path):
    """The search for a project's root ends at a directory with the sticky bit."""
    tmp_path.chmod(0o1700)


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def run(*words, cwd="/", **variables):
    variables = environment(PWD=str(cwd), **{name: str(value) for name, value in variables.items()})
    command = [sys.executable, *map(str, words)]
    done = subprocess.run(command, cwd=cwd, env=variables, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def install(prefix, package, text, origin=None):
    """As pip does it. `origin`: the directory from which it was installed, if not from an index."""
    info = f"{SITE}/{package}-1.dist-info"
    files = {f"{SITE}/{package}/__init__.py": text, f"{info}/INSTALLER": "pip\n", "pyvenv.cfg": ""}
    files |= {f"{info}/RECORD": f"{package}/__init__.py,,\n", f"bin/{package}": f"import {package}"}
    if origin:
        files[f"{info}/direct_url.json"] = json.dumps({"url": origin.as_uri(), "dir_info": {}})
    write(prefix, files)
    return {"PYTHONPATH": prefix / SITE}


def scripts_in_a_directory(root):
    write(root, {"web.py": SHOW, "cron.py": SHOW})
    (link := root.parent / "daily").symlink_to(root / "cron.py")
    return run("web.py", cwd=root), run(link), run("-c", SHOW, cwd=root)


def packages_without_a_marker(root):
    write(root, {"shop/__init__.py": "", "shop/job.py": SHOW, "api/v1/web.py": SHOW, "scripts/a.py": SHOW})
    return run("-m", "api.v1.web", cwd=root), run(root / "shop/job.py"), run(root / "scripts/a.py")


def src_and_scripts(root):
    write(root, {"pyproject.toml": "", "src/shop/web.py": SHOW, "scripts/db/cron.py": SHOW})
    write(root, {"scripts/requirements.txt": "", "notebooks/.keep": ""})
    web = run("-m", "shop.web", PYTHONPATH=root / "src")
    return web, run(root / "scripts/db/cron.py"), run("-c", SHOW, cwd=root / "notebooks")


def a_repository(root):
    write(root, {".git/HEAD": "", "web/app.py": SHOW, "jobs/cron.py": SHOW})
    return run(root / "web/app.py"), run(root / "jobs/cron.py")


def django_with_manage_py(root):
    settings = "SECRET_KEY = 'k' * 50\nCACHES = {'default': {'BACKEND': 'shmcache.django.Cache'}}"
    use = "from django.core.cache import cache; print(cache._cache._state.url)"
    write(root, {"manage.py": MANAGE, "site_/__init__.py": "", "site_/settings.py": settings})
    write(root.parent, {"elsewhere/cron.py": use})
    variables = {"PYTHONPATH": root, "DJANGO_SETTINGS_MODULE": "site_.settings"}
    return run(root / "manage.py"), run(root.parent / "elsewhere/cron.py", **variables)


def flask_and_a_decorated_function(root):
    helper = """import flask_caching, shmcache
def set_up(app): return flask_caching.Cache(app, config={"CACHE_TYPE": "shmcache.flask.Cache"}).cache._cache
def remember(function): return shmcache.cached(ttl=1)(function)
"""
    web = """import flask, helper, shmcache.cache.sync as sync
with (app := flask.Flask(__name__)).app_context():
    print(helper.set_up(app)._state.url)
helper.remember(lambda: 1)
print(*(cache._state.url for cache in sync._defaults.values()))
"""
    write(root.parent, {"common/helper.py": helper})
    write(root, {"requirements.txt": "", "web/app.py": web, "cron.py": SHOW})
    return *run(root / "web/app.py", PYTHONPATH=root.parent / "common").split(), run(root / "cron.py")


def an_editable_install(root):
    write(root, {"pyproject.toml": "", "src/shop/__init__.py": SHOW, "tools/cron.py": SHOW})
    install(prefix := root.parent / "env", "server", "import shop")
    path = f"{prefix / SITE}:{root / 'src'}"
    return run(prefix / "bin/server", PYTHONPATH=path), run(root / "tools/cron.py")


def a_regular_install(root):
    write(root, {"pyproject.toml": "", "scripts/cron.py": "import shop"})
    # Both copies of the project are installed from one source.
    variables = install(prefix := root.parent / "env", "shop", SHOW, origin=Path("/build/shop"))
    return run(prefix / "bin/shop", **variables), run(root / "scripts/cron.py", **variables)


def a_regular_install_beside_the_checkout(root):
    write(root, {"pyproject.toml": "", "scripts/cron.py": SHOW})
    variables = install(prefix := root.parent / "env", "shop", SHOW, origin=root)
    return run(prefix / "bin/shop", **variables), run(root / "scripts/cron.py", **variables)


def a_site_below_the_root(root):
    write(root, {"requirements.txt": "", "web/site_/manage.py": MANAGE, "app/views/manage.py": SHOW})
    write(root, {"scripts/cron.py": SHOW})
    return (run(root / name) for name in ("web/site_/manage.py", "app/views/manage.py", "scripts/cron.py"))


def the_home_directory_as_root(root):
    write(root, {"requirements.txt": "", "web/app.py": SHOW, "jobs/cron.py": SHOW})
    return (
        run(root / "web/app.py", HOME=root),
        run(root / "jobs/cron.py", HOME=root),
        run(root / "web/app.py"),
    )


def dependencies_in_a_shared_directory(root):
    target = root.parent.parent / "target"
    write(target, {"helper/__init__.py": SHOW, "helper-1.dist-info/RECORD": "helper/__init__.py,,"})
    write(root, {"web.py": "import helper", "cron.py": SHOW})
    return run(root / "web.py", PYTHONPATH=target), run(root / "cron.py")


def an_install_from_an_index(root):
    variables = install(root, "shop", f"def show(): {SHOW}")
    pool = "import multiprocessing as m, shop; w = m.get_context({!r}).Process(target=shop.show); w.start()"
    write(
        root, {f"{SITE}/server/__main__.py": f"{pool.format('spawn')}; w.join(); {pool.format('forkserver')}"}
    )
    write(root, {"bin/cron": "import shop; shop.show()"})
    return *run("-m", "server", cwd=root.parent, **variables).split(), run(root / "bin/cron", **variables)


def a_virtual_environment_in_the_project(root):
    write(root, {"pyproject.toml": "", "scripts/cron.py": SHOW})
    variables = install(root / ".venv", "shop", SHOW)
    return run(root / ".venv/bin/shop", **variables), run(root / "scripts/cron.py")


def symlinked_releases(root):
    for release in "12":
        write(root / "releases" / release, {"pyproject.toml": "", "web.py": SHOW})
    (root / "current").symlink_to("releases/1")
    before = run("web.py", cwd=root / "current")
    (root / "current").unlink()
    (root / "current").symlink_to(root / "releases/2")
    return before, run(root / "current/web.py"), run(root / "releases/1/web.py")


@pytest.mark.slow
@pytest.mark.parametrize(
    "layout",
    [
        scripts_in_a_directory,
        packages_without_a_marker,
        src_and_scripts,
        a_repository,
        django_with_manage_py,
        flask_and_a_decorated_function,
        an_editable_install,
        a_regular_install,
        a_regular_install_beside_the_checkout,
        a_site_below_the_root,
        the_home_directory_as_root,
        dependencies_in_a_shared_directory,
        an_install_from_an_index,
        a_virtual_environment_in_the_project,
        symlinked_releases,
    ],
)
def test_the_processes_of_a_project_share_and_two_copies_do_not(tmp_path, layout):
    staging, production = (set(layout(tmp_path / name / "shop")) for name in ("staging", "production"))
    assert len(staging) == len(production) == 1
    assert staging != production


def project_of(file):
    with projects.created_for({"__file__": str(file)}):
        return projects.current_project()


@pytest.mark.parametrize("marker", ["pyproject.toml", "setup.py", "manage.py", "requirements.txt", ".git"])
def test_projects_within_a_repository_stay_apart(tmp_path, marker):
    write(root := tmp_path / "all", {".git/HEAD": "", f"a/{marker}": MANAGE, f"b/{marker}": MANAGE})
    for name in "ab":
        assert project_of(root / name / "jobs/cron.py") == str(root / name)


@pytest.mark.parametrize("site", ["{}", "services/{}/backend"])
def test_sites_below_one_pyproject_toml_stay_apart(tmp_path, site):
    write(
        tmp_path / "all",
        {"pyproject.toml": "", **{f"{site.format(name)}/manage.py": MANAGE for name in "ab"}},
    )
    for root in (tmp_path / "all" / site.format(name) for name in "ab"):
        assert project_of(root / "jobs/cron.py") == str(root)


@pytest.mark.parametrize(
    "links",
    [
        {"live": "2"},
        {"current": "2", "previous": "1"},
        {"current": "1", "release": "2"},
        {"current": "2", "staging": "3"},
    ],
)
def test_the_previous_release_stays_in_its_project(tmp_path, links):
    write(tmp_path, {f"releases/{release}/pyproject.toml": "" for release in "123"})
    for link, release in links.items():
        (tmp_path / link).symlink_to(f"releases/{release}")
    found = {project_of(tmp_path / "releases" / release / "web.py") for release in "12"}
    assert found == {str(tmp_path / next(iter(links)))}


def test_other_projects_among_the_releases_stay_apart(tmp_path):
    write(tmp_path, {f"releases/{name}/pyproject.toml": "" for name in ("shop-1", "shop-2", "blog-1")})
    (tmp_path / "shop").symlink_to("releases/shop-2")
    found = [project_of(tmp_path / "releases" / name / "web.py") for name in ("shop-1", "blog-1")]
    assert found == [str(tmp_path / "shop"), str(tmp_path / "releases/blog-1")]


def test_files_in_a_home_or_public_directory_join_no_projects(tmp_path):
    write(tmp_path, {"home/me/.git/HEAD": "", "home/me/requirements.txt": "", "public/pyproject.toml": ""})
    (tmp_path / "public").chmod(0o1777)
    for above in (tmp_path / "home/me", tmp_path / "public"):
        assert project_of(above / "shop/web.py") == str(above / "shop")


def test_a_link_names_a_release_unless_it_is_a_shortcut(tmp_path, monkeypatch):
    links = {
        "current": "builds/7",
        "shop": "shop-1.2",
        "latest": "run",
        "one": "releases/8",
        "two": "releases/8",
    }
    for link, target in links.items():
        write(tmp_path / target, {"pyproject.toml": ""})
        (tmp_path / link).symlink_to(target)
    found = [project_of(tmp_path / release / "web.py") for release in ("builds/7", "shop-1.2", "latest")]
    assert found == [str(tmp_path / name) for name in ("current", "shop", "run")]
    for link in (tmp_path / "one", tmp_path / "two"):
        monkeypatch.setenv("PWD", str(link))
        assert projects.deployed_path(str(tmp_path / "releases/8")) == str(link)


@pytest.mark.slow
def test_a_dependency_creates_its_cache_for_the_project_that_calls_it(tmp_path):
    thread = "import threading; threading.Thread(target=helper.show).start()"
    variables = install(tmp_path / "env", "helper", f"def show(): {SHOW}show()")
    write(tmp_path, {f"{name}/web.py": f"import helper; {SHOW}{thread}" for name in "ab"})
    a, b = (run(tmp_path / name / "web.py", **variables).split() for name in "ab")
    assert (len(a), len(set(a)), len({*a, *b})) == (3, 1, 2)


@pytest.mark.slow
def test_a_pickled_cache_keeps_its_instance(tmp_path):
    dump = "import pickle, shmcache; pickle.dump(shmcache.Cache(), open('../cache', 'wb'))\n"
    load = "import pickle; print(pickle.load(open('../cache', 'rb'))._state.url)"
    write(tmp_path, {"a/dump.py": dump + SHOW, "b/load.py": load})
    for variables in ({}, {"SHMCACHE_DATA_DIR": "data"}):
        assert run("dump.py", cwd=tmp_path / "a", **variables) == run("load.py", cwd=tmp_path / "b")


@pytest.mark.slow
def test_django_s_prefix_outlasts_a_deployment_and_is_the_real_path_s_in_a_data_directory(tmp_path):
    settings = "SECRET_KEY = 'k' * 50\nCACHES = {'default': {'BACKEND': 'shmcache.django.Cache'}}"
    use = "from django.core.cache import cache; print(cache._cache._state.prefix.decode())"
    write(tmp_path, {f"releases/{release}/settings.py": settings for release in "12"})
    (tmp_path / "current").symlink_to("releases/2")

    def prefix(release, **more):
        return run("-c", use, cwd=tmp_path / "releases" / release, DJANGO_SETTINGS_MODULE="settings", **more)

    assert prefix("1") == prefix("2")
    stored = hashlib.sha256(os.fsencode(tmp_path / "releases/2")).hexdigest()[:12]
    assert prefix("2", SHMCACHE_DATA_DIR=tmp_path / "data") == f"django:{stored}:"
