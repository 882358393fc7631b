"""The web page of a real instance: its guards by plain HTTP, its content in Chromium."""

import http.client
import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import psutil
import pytest
from selenium.webdriver import Chrome, Keys

import shmcache
from shmcache.config.observing_options import MetricsConfig
from shmcache.limits import (
    METRICS_CONNECTION_S_MAX,
    PAGE_CONNECTIONS_MAX,
    PAGE_IDLE_S,
    PAGE_REQUEST_BYTES_MAX,
)
from shmcache.server.common.paths import socket_folder
from shmcache.server.metrics.page.address import Address
from tests.replication.pairs import pair
from tests.support import preloaded
from tests.support.browser import chromium, set_size
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.ports import free_port
from tests.support.seeds import run_seed
from tests.support.traffic import HOSTILE_SHOWN, hostile_traffic


def cli(*words: str) -> subprocess.CompletedProcess[str]:
    return preloaded.run([sys.executable, "-m", "shmcache.cli", *words], capture_output=True, text=True, timeout=120, check=False)


def address_of(instance: RunningInstance) -> Address:
    done = cli("page", instance.name)
    found = re.fullmatch(r"http://127\.0\.0\.1:(\d+)/#([0-9a-f]{32})\n", done.stdout)
    assert found, done
    return Address(int(found[1]), found[2])


def token_file(instance: RunningInstance) -> Path:
    return socket_folder(instance.snapshot()) / f"{instance.name}.page"


def status(address: Address, path: str = "/data/history", method: str = "GET", **headers: str) -> int | None:
    """None without an answer. Every answer has the protective headers."""
    with closing(http.client.HTTPConnection("127.0.0.1", address.port, timeout=30)) as connection, suppress(ConnectionError):
        connection.request(method, path, headers=({"Authorization": f"Bearer {address.token}"} if address.token else {}) | headers)
        with connection.getresponse() as reply:
            assert reply.headers["Content-Security-Policy"].startswith("default-src 'none'; script-src 'self';")
            names = "X-Content-Type-Options", "Referrer-Policy", "Cache-Control", "Set-Cookie", "Access-Control-Allow-Origin"
            assert [reply.headers[name] for name in names] == ["nosniff", "no-referrer", "no-store", None, None]
            return reply.status
    return None


def expect(browser: Chrome, box: str, text: str) -> None:
    wait_until(lambda: text in browser.find_element("id", box).get_property("innerText"), 60, f"{text!r} in #{box}")


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2, page="0") as found, hostile_traffic(found):
        yield found


@pytest.fixture(scope="module")
def address(instance: RunningInstance) -> Address:
    return address_of(instance)


@pytest.fixture(scope="module")
def browser() -> Iterator[Chrome]:
    with chromium() as found:
        yield found


@pytest.fixture
def tab(browser: Chrome) -> Iterator[Chrome]:
    """A new one, which remembers no token."""
    first = browser.current_window_handle
    browser.switch_to.new_window("tab")
    for log in ("browser", "performance"):
        browser.get_log(log)
    yield browser
    browser.close()
    browser.switch_to.window(first)


@pytest.mark.parametrize("value", ["0.0.0.0:9122", "65536", "-1", "yes", True, "127.0.0.1:"])
def test_option_takes_only_a_port(value: object):
    assert MetricsConfig(page=9122).page == "9122"
    with pytest.raises(ValueError, match="is not a port"):
        MetricsConfig(page=value)


def test_token_is_private_and_the_port_is_local(instance: RunningInstance, address: Address):
    token_file(instance).unlink()
    wait_until(token_file(instance).exists)
    assert token_file(instance).stat().st_mode & 0o777 == 0o600
    process = psutil.Process(instance.child_pid("metrics"))
    assert address.token not in instance.ready_line + instance.log() + "".join(process.cmdline())
    assert [one.laddr for one in process.net_connections() if one.status == "LISTEN"] == [("127.0.0.1", address.port)]


def test_guards(address: Address):
    for token in ("", "0" * 32, address.token[:-1], "\xe9"):
        for path in ("/data/now", "/data/history", f"/data/now?token={address.token}"):
            assert status(address._replace(token=token), path) == 401
    for host in ("other.invalid", "127.0.0.1.invalid", "localhost:80@other.invalid", ""):
        assert status(address, Host=host) == status(address, "/", Host=host) == 403
    assert {status(address, Host=host) for host in ("localhost:8000", "[::1]:9", "127.0.0.1")} == {200}
    assert {status(address, method=method) for method in ("POST", "PUT", "DELETE", "OPTIONS", "HEAD")} == {405}
    assert {status(address, path) for path in ("/../server.py", "/static/page.js", "/metrics")} == {404}
    assert status(address, Padding="x" * (PAGE_REQUEST_BYTES_MAX - 300)) == 200
    assert status(address, Padding="x" * PAGE_REQUEST_BYTES_MAX) == status(address, "/" + "x" * 100_000) == 431


def test_connections_are_limited(address: Address):
    with ExitStack() as held:
        for _ in range(PAGE_CONNECTIONS_MAX + 4):
            held.enter_context(socket.create_connection(("127.0.0.1", address.port)))
        assert status(address) is None
    wait_until(lambda: status(address) == 200)


def test_address_outlives_the_metrics_process(instance: RunningInstance, address: Address):
    os.kill(pid := instance.child_pid("metrics"), signal.SIGKILL)
    wait_until(lambda: not psutil.pid_exists(pid) and status(address) == 200, 30)


@pytest.mark.slow
def test_page_in_a_browser(instance: RunningInstance, address: Address, tab: Chrome):
    """Names are text, nothing leaves the origin, the console (where CSP reports go) is silent, a phone needs no side scrolling."""
    origin = address.url.partition("#")[0]
    tab.get(origin)
    expect(tab, "status", "has no token")
    tab.get(address.url)
    expect(tab, "hot", HOSTILE_SHOWN)
    expect(tab, "slow", f"SET {HOSTILE_SHOWN}")
    expect(tab, "patterns", "<b>user:*")
    expect(tab, "curve", "nothing is evicted")
    expect(tab, "events", "started")
    assert not tab.find_elements("css selector", "img, td b")
    assert tab.current_url == origin

    instance.kill_worker(1)
    expect(tab, "status", "! worker 1 ")
    expect(tab, "events", "worker 1 died")
    for name in ("day", "hour", "minutes"):
        tab.find_element("css selector", f"[data-range={name}]").click()
        assert len(tab.find_elements("css selector", "svg:has(.curve):has(.mark)")) >= 5
    tab.find_element("tag name", "svg").send_keys(Keys.ARROW_RIGHT)
    expect(tab, "plots", "501 at ")

    background = "return getComputedStyle(document.body).backgroundColor"
    before = tab.execute_script(background)
    tab.find_element("id", "theme").click()
    assert tab.execute_script(background) != before

    set_size(tab, 390, 844)
    too_wide = "return [...document.querySelectorAll('html, section > div')].filter(e => e.scrollWidth > e.clientWidth)"
    assert (tab.execute_script("return innerWidth"), tab.execute_script(too_wide)) == (390, [])

    assert tab.get_log("browser") == []
    messages = [json.loads(entry["message"])["message"] for entry in tab.get_log("performance")]
    urls = {one["params"]["request"]["url"] for one in messages if one["method"] == "Network.requestWillBeSent"}
    assert {url.removeprefix(origin) for url in urls} - {"favicon.ico"} == {"", "page.css", "page.js", "data/now", "data/history"}

    tab.execute_script("document.body.append(Object.assign(document.createElement('script'), {text: 'window.ran = 1'}))")
    assert tab.execute_script("return window.ran") is None
    assert "Content Security Policy" in str(tab.get_log("browser"))


@pytest.mark.slow
def test_killed_worker_shows_within_three_readings(instance: RunningInstance, address: Address, tab: Chrome):
    """A reading is taken every second. They are counted, not timed, so load on the machine does not matter."""
    tab.get(address.url)
    expect(tab, "plots", "501")
    instance.kill_worker(0)
    clocks, script = set(), "return ['clock', 'status'].map(id => document.getElementById(id).innerText)"
    while "! worker 0 " not in (seen := tab.execute_script(script))[1]:
        clocks.add(seen[0])
        assert len(clocks) <= 3


@pytest.mark.slow
def test_nothing_is_read_while_nobody_looks(instance: RunningInstance, address: Address, tab: Chrome):
    def maps_shards() -> bool:
        return ".hints" in Path(f"/proc/{instance.child_pid('metrics')}/maps").read_text()

    tab.get(address.url)
    expect(tab, "surveyed", "estimated at")
    assert maps_shards()
    tab.find_element("id", "pause").click()
    wait_until(lambda: not maps_shards(), PAGE_IDLE_S + 30)
    tab.refresh()
    expect(tab, "hot", HOSTILE_SHOWN)


@pytest.mark.slow
def test_endless_request_is_cut(address: Address):
    with socket.create_connection(("127.0.0.1", address.port)) as connection, suppress(ConnectionError):
        for _ in range(int(METRICS_CONNECTION_S_MAX) * 20):
            connection.send(b"G")
            time.sleep(0.25)
        pytest.fail("the connection is still open")


@pytest.mark.slow
def test_replicas_disk_and_restarts(tab: Chrome, tmp_path: Path):
    with pair({"page": free_port(), "metrics": "0", "data_dir": tmp_path / "data", "aof": "everysec"}) as (primary, replica):
        done = cli("page", replica.name)
        assert (done.returncode, "has no page" in done.stderr) == (1, True)
        first, file = address_of(primary), token_file(primary)
        tab.get(first.url)
        expect(tab, "replication", "following")
        expect(tab, "disk", "good (everysec)")
        assert cli("set", "a", "1", "--name", primary.name).returncode == 0
        expect(tab, "disk", "fsync p99")
        assert re.search(r"(?s)sync p99 \d.*following", cli("top", primary.tcp, "--once").stdout)
        assert cli("restart", "--rolling", primary.name).returncode == 0
        assert address_of(primary) == first
        primary.stop()
        assert not file.exists()
        expect(tab, "status", "No answer")
        primary.start()
        expect(tab, "status", "token is not valid")
        second = address_of(primary)
        primary.kill()
        primary.start()
        assert status(second) == 401
        tab.get(address_of(primary).url)
        wait_until(lambda: not tab.find_elements("css selector", ".stale"), 30)


@pytest.mark.slow
def test_more_memory_is_measured_while_the_page_is_open(tab: Chrome):
    """All keys are used alike, so a fifth more memory gives a fifth more hits."""
    chance = random.Random(run_seed())
    with running_instance(memory="16MB", policy="allkeys-lru", page="0") as instance, shmcache.connect(instance.url) as client:

        def forecast() -> re.Match[str] | None:
            for key in map(str, chance.choices(range(4000), k=1000)):
                client.get(key) or client.set(key, bytes(8000))
            # At a higher rate the curve samples a quarter of these few keys, and its error may then exceed its own limit.
            time.sleep(0.25)
            return re.search(r"([\d.]+) % → ([\d.]+) %", tab.find_element("id", "curve").text)

        tab.get(address_of(instance).url)
        now, then = map(float, wait_until(forecast, 100).groups())
        assert then / now == pytest.approx(1.2, abs=0.07)
        tab.get("about:blank")
        wait_until(lambda: ".hints" not in Path(f"/proc/{instance.child_pid('metrics')}/maps").read_text(), 60)


@pytest.mark.slow
def test_the_table_of_shards_fits_with_large_numbers(address: Address, tab: Chrome):
    tab.get(address.url)
    expect(tab, "shards", "Ops/s")
    cut_off = """
        const cells = ["63 down", null, "12,345,678", "100.0 %", "100.0 %", "1023.9 MB (ceiling 1023.9 MB)", "1,234,567", "1,234,567", "1023.9 MB"];
        const box = document.getElementById("shards");
        for (const row of box.querySelectorAll("tr:has(td)")) cells.forEach((text, at) => text && (row.cells[at].textContent = text));
        return box.scrollWidth - box.clientWidth;
    """
    for width in (1300, 1100, 1500, 700):
        set_size(tab, width, 1000)
        assert tab.execute_script(cut_off) == 0, width
