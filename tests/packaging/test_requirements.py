"""What the project says that it needs is true."""

import json
import re
import tomllib
from importlib import metadata

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.support.wheels import LOCK, ROOT, run

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]


def test_users_get_no_upper_bound():
    """No later version is known to break the package. Name one here before you exclude it."""
    for requirement in map(Requirement, PROJECT["dependencies"] + EXTRAS["redis"]):
        assert [each.operator for each in requirement.specifier] == [">="], requirement


def test_the_lock_file_pins_every_requirement_and_is_installed():
    lines = [line for line in LOCK.read_text().splitlines() if not line.startswith("#")]
    pins = {pin.name: pin for pin in map(Requirement, lines) if not pin.marker or pin.marker.evaluate()}
    assert not [name for name, pin in pins.items() if metadata.version(name) not in pin.specifier]
    for requirement in map(Requirement, PROJECT["dependencies"] + EXTRAS["test"] + EXTRAS["bench"]):
        assert canonicalize_name(requirement.name) in pins, f"run the command at the top of {LOCK.name}"


def test_the_declared_rust_builds_every_locked_crate():
    engine = ROOT / "shmcache/engine"
    declared = tomllib.loads((engine / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"]
    host = re.search(r"host: (\S+)", run("rustc", "-vV", cwd=engine))[1]
    found = run("cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", host, cwd=engine)
    needs = {crate["name"]: crate["rust_version"] or "1" for crate in json.loads(found)["packages"]}
    assert "hdrhistogram" in needs
    assert not {name: version for name, version in needs.items() if Version(version) > Version(declared)}
    for name in ("README.md", "CONTRIBUTING.md", "scripts/setup"):
        assert set(re.findall(r"(?:Rust|cargo >=) (1\.\d+)", (ROOT / name).read_text())) == {declared}, name
