"""docs/operations/install.md on Debian 12 in QEMU, with systemd and cgroup v2 but no network device."""

import json
import platform
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.instance import wait_until
from tests.support.owners import root_or_skip
from tests.support.programs import program_or_skip
from tests.support.wheels import run

UNIT = "shmcache@main"
PYTHON = "/opt/shmcache/bin/python"
CONNECT = "import shmcache; c = shmcache.connect('shm://main', timeout=120)\n"
AS_APP = "setpriv --reuid app --regid app --init-groups --reset-env env --chdir /"
# Under emulation, a start can take longer than a client waits.
AUTO_START = f"""{PYTHON} -c '
import contextlib, os, shmcache
os.chdir("/")
for _ in range(10):
    with contextlib.suppress(shmcache.errors.StartFailed):
        shmcache.connect(start=True, timeout=120).set("k", "mine")
        break
'"""
AUTO_READ = f"""{PYTHON} -c 'import shmcache; print(shmcache.connect(timeout=120).get("k"))'"""
QEMU = """qemu-system-x86_64 -nodefaults -nic none -display none -no-reboot -cpu Nehalem -smp 1 -m 3G
    -kernel vmlinuz -append 'root=/dev/nvme0n1 rootwait rw console=ttyS0 panic=-1 mitigations=off
    systemd.mask=serial-getty@ttyS0.service systemd.mask=e2scrub_reap.service systemd.mask=timers.target'
    -drive file=disk,format=raw,if=none,id=disk,cache=unsafe -device nvme,drive=disk,serial=1
    -serial file:console -serial stdio"""
FILES = {
    "etc/pip.conf": "[install]\nno-index = yes\nfind-links = /root/wheelhouse\ncompile = no\n",
    # The agent runs the test's scripts, with a line of JSON each way on the second serial port.
    "root/agent.py": """
import json, subprocess, sys, tty
tty.setraw(0)
print("ready", flush=True)
for line in sys.stdin:
    words = ["timeout", "900", "bash", "-ec", json.loads(line)]
    done = subprocess.run(words, cwd="/root/clone", input="", capture_output=True, text=True)
    print(json.dumps([done.returncode, done.stdout, done.stderr]), flush=True)
""",
    "etc/systemd/system/multi-user.target.d/agent.conf": "[Unit]\nWants=agent.service\n",
    "etc/systemd/system/agent.service": """
[Unit]
FailureAction=poweroff-immediate
[Service]
User=root
ExecStart=sh -c 'exec python3 /root/agent.py <>/dev/ttyS1 >&0'
""",
}


class Machine:
    """The virtual machine. Its boot messages are in the file `console`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def boot(self) -> None:
        words = ["setpriv", "--pdeathsig", "KILL", *shlex.split(QEMU)]
        self.qemu = subprocess.Popen(
            words, cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self.qemu.stdout.readline() == "ready\n", (self.folder / "console").read_text()
        self.sh("systemctl is-system-running --wait || { systemctl --failed; false; }")

    def cut_power(self) -> None:
        """The guest loses its page cache. The disk keeps every write that reached it."""
        self.qemu.kill()
        self.qemu.communicate()

    def sh(self, script: str) -> str:
        """Runs as root, in a clone of the repository."""
        print(
            json.dumps(f"trap '[ $? = 0 ] || journalctl -n 40 >&2' EXIT\n{script}"),
            file=self.qemu.stdin,
            flush=True,
        )
        code, out, errors = json.loads(self.qemu.stdout.readline())
        assert code == 0, f"{script}\n{out}{errors}"
        return out.strip()

    def write(self, path: str, text: str) -> None:
        self.sh(f"printf %s {shlex.quote(text)} >{path}")

    def wait(self, condition: str) -> None:
        self.sh(f"until {condition}; do [ $SECONDS -lt 300 ]; sleep 1; done")

    def show(self, name: str) -> str:
        return self.sh(f"systemctl show --value -p {name} {UNIT}")

    def client(self, code: str) -> str:
        return self.sh(f"{AS_APP} {python(CONNECT + code)}")

    def doctor(self, name: str) -> dict[str, str]:
        checks = json.loads(self.sh("shmcache doctor main --json || [ $? = 1 ]"))["checks"]
        return {check["name"]: check for check in checks}[name]

    def session(self, script: str) -> str:
        """`app` logs in on a terminal, runs the script and logs out."""
        self.write("/home/app/.bash_profile", f"(set -e; {script}) >out 2>&1; echo $? >code; exit")
        return self.sh("""
            cd /home/app; rm -f out code
            systemd-run --wait -p StandardInput=tty -p TTYPath=/dev/tty9 login -f app
            cat out; exit $(cat code || echo 1)
        """)


def python(code: str) -> str:
    return shlex.join([PYTHON, "-c", code])


def section(title: str) -> str:
    return (ROOT / "docs/operations/install.md").read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]


def commands(title: str) -> str:
    return re.findall(r"```sh\n(.*?)```", section(title), re.DOTALL)[0]


def gather_files(files: Path, wheel: Path) -> None:
    for name, text in FILES.items():
        (files / name).parent.mkdir(parents=True, exist_ok=True)
        (files / name).write_text(text)
    shutil.copytree(ROOT / "packaging", files / "root/clone/packaging")
    (files / "root/clone/dist").mkdir()
    shutil.copy(wheel, files / "root/clone/dist")
    # Debian 12's own Python is too old.
    shutil.copytree(sys.base_prefix, files / "usr/local", symlinks=True, dirs_exist_ok=True)
    run(sys.executable, "-m", "pip", "wheel", "--wheel-dir", "root/wheelhouse", wheel, cwd=files)


@pytest.fixture
def vm(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Machine]:
    root_or_skip("debootstrap")
    if platform.machine() != "x86_64":
        pytest.skip("the image is for x86-64")
    for program in ("qemu-system-x86_64", "debootstrap", "mkfs.ext4"):
        program_or_skip(program)
    gather_files(tmp_path / "files", request.getfixturevalue("wheel"))
    run("bash", Path(__file__).with_name("boot_image.sh"), tmp_path, cwd=ROOT)
    machine = Machine(tmp_path)
    try:
        machine.boot()
        yield machine
    finally:
        machine.cut_power()
        (tmp_path / "disk").unlink()


def the_page_installs_the_service(vm: Machine) -> None:
    assert vm.sh("ls /sys/class/net; stat -fc %T /sys/fs/cgroup").split() == ["lo", "cgroup2fs"]
    vm.sh("useradd --create-home --shell /bin/bash app")
    build, install = commands("Wheels").split("\n", 1)
    assert build == "packaging/wheels"
    vm.sh(install)
    # Root tries a server first, which must not lock the unit out of /run/shmcache. That also writes
    # the bytecode: pip would take minutes to compile everything, and the service cannot write there.
    vm.sh(
        "shmcache serve --name bytecode --memory 64MB --resp 6379 --idle-timeout 1s --data-dir /tmp/bytecode"
    )
    vm.sh(python("from shmcache import Cache, connect"))
    vm.sh(commands("systemd"))
    assert "is ready" in vm.show("StatusText")


def the_applications_unit_starts_the_cache_first(vm: Machine) -> None:
    """The application keeps writing. Any error ends it."""
    program = """
import pathlib, shmcache, time
cache, client = shmcache.Cache(when_down="raise"), shmcache.connect(timeout=120)
cache.get("greeting")
while True:
    pathlib.Path("/run/app/beat").write_text(str(client.incr("beats")))
    time.sleep(1)
"""
    vm.write("/opt/app.py", program)
    wants, after = re.findall(r"`((?:Wants|After)=.*?)`", section("systemd"))
    service = (
        f"User=app\nEnvironment=SHMCACHE_URL=shm://main\nRuntimeDirectory=app\nExecStart={PYTHON} /opt/app.py"
    )
    vm.write("/etc/systemd/system/app.service", f"[Unit]\n{wants}\n{after}\n[Service]\n{service}\n")
    vm.client("c.set('kept', 'warm')")
    vm.sh(f"systemctl stop {UNIT}; systemctl start app; systemctl is-active {UNIT}")
    the_application_writes(vm)
    assert vm.client("print(c.get('kept'))") == "b'warm'"
    with pytest.raises(AssertionError, match=r"DataError: .*SHMCACHE_PICKLE_KEY"):
        vm.client("shmcache.Cache('shm://main').set('pickled', ValueError())")


def the_application_writes(vm: Machine) -> None:
    vm.sh("rm -f /run/app/beat")
    vm.wait("[ -e /run/app/beat ] || ! systemctl is-active app")
    vm.sh("systemctl is-active app")


def a_logout_spares_the_service_and_its_clients(vm: Machine) -> None:
    supervisor = vm.show("MainPID")
    vm.session("touch /dev/shm/canary; " + python(CONNECT + "c.set('session', 'over')"))
    vm.wait("[ ! -e /dev/shm/canary ]")
    the_application_writes(vm)
    assert vm.client("print(c.get('kept'), c.get('session'))") == "b'warm' b'over'"
    assert vm.show("MainPID") == supervisor
    vm.sh("systemctl stop app")


def a_limit_below_the_memory_is_refused(vm: Machine) -> None:
    vm.sh(f"systemctl set-property {UNIT} MemoryMax=300M")
    check = vm.doctor("container memory of main")
    assert check["level"] == "fail" and "limit 300 MB" in check["finding"]
    assert check["command"].startswith(f"systemctl set-property {UNIT}.service MemoryMax=")
    vm.sh(f"! systemctl restart {UNIT}")
    vm.sh(f"systemctl stop {UNIT}; systemctl reset-failed")
    assert "do not fit into the 300.0 MB" in vm.sh(f"journalctl --sync; journalctl -p err -u {UNIT}")


def the_suggested_memory_survives_a_flood(vm: Machine) -> None:
    """After a warm restart, the data are charged to a cgroup that no longer exists."""
    size = re.findall(r"lower --memory to (\d+MB)", vm.sh(f"journalctl -p err -u {UNIT}"))[0]
    vm.sh(f"sed -i s/1GB/{size}/ /etc/shmcache/main.toml")
    keys = 0
    for turn in range(2):
        vm.sh(f"systemctl restart {UNIT}")
        group = shlex.quote("/sys/fs/cgroup" + vm.show("ControlGroup"))
        flood = f"for n in range(6000): c.set(f'{turn}:{{n}}', bytes(100_000))"
        before, after = map(int, vm.client(f"print(c.dbsize())\n{flood}\nprint(c.dbsize())").split())
        assert before >= keys and 1000 < after < 3000
        assert "oom_kill 0" in vm.sh(f"cat {group}/memory.events")
        assert (int(vm.sh(f"cat {group}/memory.current")) > after * 100_000) == (turn == 0)
        keys = after
    assert vm.doctor("container memory of main")["level"] == "ok"
    vm.client("c.flushall()")


def the_redis_port_works_under_the_seccomp_filter(vm: Machine) -> None:
    vm.sh(f"""
        sed -i -E 's/^#(resp|data_dir|aof)/\\1/; s/everysec/always/' /etc/shmcache/main.toml
        systemctl set-property {UNIT} MemoryMax=infinity
        sync
        systemctl restart {UNIT}
    """)
    assert vm.sh(f"grep Seccomp: /proc/{vm.show('MainPID')}/status").endswith("2")
    program = r"""
import resource, socket
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
peers = [socket.create_connection(("127.0.0.1", 6379)) for _ in range(1500)]
for request, reply in (b"SET port 7\r\n", b"+OK\r\n"), (b"GET port\r\n", b"$1\r\n7\r\n"):
    for peer in peers:
        peer.sendall(request)
    assert {peer.recv(len(reply), socket.MSG_WAITALL) for peer in peers} == {reply}
"""
    vm.sh(python(program))


def a_power_cut_loses_no_acknowledged_write(vm: Machine) -> None:
    """The writer reports on the console, and still runs at the cut."""

    def acknowledged() -> int:
        return max(
            map(int, re.findall(rb"acknowledged (\d+)", (vm.folder / "console").read_bytes())), default=0
        )

    writer = "for n in range(10**9): c.set(f'cut:{n}', n); print('acknowledged', n + 1, flush=True)"
    vm.sh(f"{python(CONNECT + writer)} >/dev/ttyS0 2>&1 &")
    wait_until(lambda: acknowledged() >= 500, 300, "the writes")
    vm.cut_power()
    count = acknowledged()
    vm.boot()
    assert vm.client(f"print([n for n in range({count}) if c.get(f'cut:{{n}}') != b'%d' % n])") == "[]"


def a_session_keeps_its_auto_started_instance(vm: Machine) -> None:
    """docs/guides/auto-start.md: the server holds the session open, so RemoveIPC waits for its end."""
    vm.session(f"touch /dev/shm/canary; {AUTO_START}")
    vm.sh("sleep 15")  # logind's UserStopDelaySec is 10 s.
    assert vm.sh("loginctl show-user app --value -p State") == "closing"
    assert vm.sh(f"[ -e /dev/shm/canary ]; {AS_APP} {AUTO_READ}") == "b'mine'"
    vm.sh(f"{AS_APP} shmcache stop")
    vm.wait("[ ! -e /dev/shm/canary ]")


def a_logout_ends_an_instance_from_outside_unless_the_user_lingers(vm: Machine) -> None:
    vm.sh(f"systemd-run --scope --unit outside {AS_APP} {AUTO_START}; loginctl enable-linger app")
    vm.session("true")
    vm.sh("sleep 15")
    assert vm.sh(f"{AS_APP} {AUTO_READ}; loginctl disable-linger app") == "b'mine'"
    vm.session("true")
    vm.wait("! systemctl is-active outside.scope")
    assert "shmcache.u1000" not in vm.sh("ls /dev/shm")


@pytest.mark.long("it boots an emulated machine twice")
@pytest.mark.timeout(3600)
def test_an_installation_on_a_booted_system(vm: Machine) -> None:
    """Each step continues from the state that the last one left."""
    for step in (
        the_page_installs_the_service,
        the_applications_unit_starts_the_cache_first,
        a_logout_spares_the_service_and_its_clients,
        a_limit_below_the_memory_is_refused,
        the_suggested_memory_survives_a_flood,
        the_redis_port_works_under_the_seccomp_filter,
        a_power_cut_loses_no_acknowledged_write,
        a_session_keeps_its_auto_started_instance,
        a_logout_ends_an_instance_from_outside_unless_the_user_lingers,
    ):
        print(time.strftime("%X"), step.__name__, flush=True)
        step(vm)
