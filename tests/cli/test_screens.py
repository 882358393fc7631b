"""What a new user sees first: help, `doctor` at 80 columns, and the errors of missing libraries."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from typer.main import get_command

from shmcache.cli.app import build
from shmcache.cli.doctor import facts
from shmcache.cli.doctor.checks import Check
from shmcache.cli.doctor.instance_checks import check_cross_shard
from shmcache.cli.stats.table import print_table
from shmcache.cli.top.screen import Screen
from shmcache.config import OPTIONS
from shmcache.observation.functions import short_call
from tests.support.words import in_process

Capture = pytest.CaptureFixture[str]


def python(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, *words], cwd=folder, capture_output=True, text=True, check=False)


def test_help_groups_the_commands(capsys: Capture) -> None:
    text = in_process(capsys, "--help").stdout.decode()
    order = r"Running an instance.* serve .*Monitoring.* status .* stats .* top .*Benchmarks.* bench "
    assert re.search(order, text, re.DOTALL)
    assert "Commands" not in text


@pytest.mark.parametrize("words", [(), ("top",), ("cluster",), ("snapshot", "export")])
def test_help_is_plain_text_without_types_of_switches(capsys: Capture, words: tuple[str, ...]) -> None:
    text = in_process(capsys, *words, "--help").stdout.decode()
    assert "Options:" in text and "<bool>" not in text and "│" not in text
    assert not re.search(r"\w(-|\.\.\.)\n", text.partition("\n")[2])


@pytest.mark.parametrize(
    ("key", "short"),
    [
        ("shop:app.prices.price.e7a08d6c4bc6(3, 'a.b(')", "price(3, 'a.b(')"),
        ("shop:app.Cart.total(*)", "total(*)"),
        ("shop(eu):app.price.e7a08d6c4bc6(3,)", "price(3,)"),
        ("shop:app.<lambda>.e7a08d6c4bc6(3,)", "<lambda>(3,)"),
        ("report.pdf(1)", "report.pdf(1)"),
    ],
)
def test_a_shortened_key_keeps_the_name_of_its_function(key: str, short: str) -> None:
    assert short_call(key) == short


def test_long_names_of_functions_stay_distinct(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    function = "shop:billing_reports.monthly_revenue_by_customer_and_"
    keys = [f"{function}{end}" for end in ("region(*)", "product(*)", "region.e7a08d6c4bc6(3,)")]
    for width in 27, 34:
        cells = {Screen(1)._fit_call(key, width) for key in keys}
        assert [(len(cell), cell[:8]) for cell in cells] == [(width, "monthly_")] * 3
    monkeypatch.setenv("COLUMNS", "46")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    print_table([[key] for key in keys], "<", 0)
    assert capsys.readouterr().out.split() == [short_call(key) for key in keys]


def test_a_pipe_gets_whole_keys_as_text(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "20")
    monkeypatch.setenv("FORCE_COLOR", "1")
    key = "[bold]a[/x] :smile: " + "word " * 40 + "end"
    print_table([["N", "KEY"], ["100", key], ["7", "日本"]], "><", 1)
    assert capsys.readouterr().out == f"  N  KEY\n100  {key}\n  7  日本\n"


def test_serve_shows_the_usual_options_first_and_each_option_once(capsys: Capture) -> None:
    text = in_process(capsys, "serve", "--help").stdout.decode()
    flags = re.findall(r"^  (--[\w-]+)", text, re.MULTILINE)
    assert {"--name", "--memory", "--policy", "--resp", "--data-dir", "--config"} <= set(flags[:12])
    assert sorted(flags) == sorted([*(option.flag for option in OPTIONS), "--config", "--help"])
    assert not re.search(r"\w-\n", text)
    assert "--until TIME" in text


def test_doctor_wraps_between_words_and_begins_with_the_problems(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = "echo " + "long " * 20 + "command"
    advice = "well-known " * 6 + "`shmcache stop main --purge` helps"
    checks = [
        Check("broken", "fail", "systemd-timesyncd " * 9, advice, command),
        Check("doubtful", "warn", "little", "add more", serve_option="--memory 1GB"),
        Check("fine", "ok", "systemd-timesyncd " * 9),
        Check("a check of an instance that has a very long name", "ok", "systemd-timesyncd " * 9),
    ]
    monkeypatch.setattr(facts, "all_checks", lambda *_: checks)
    monkeypatch.setenv("COLUMNS", "80")
    done = in_process(capsys, "doctor")
    text = done.stdout.decode()
    assert [line.strip() for line in text.splitlines() if len(line) > 80] == [command]
    assert (text.count("systemd-timesyncd"), text.count("well-known")) == (27, 6)
    assert "`shmcache stop main --purge`" in text
    assert re.findall(r"^(ok|warn|FAIL) ", text, re.MULTILINE) == ["FAIL", "warn", "ok", "ok"]
    assert text.endswith("\n2 ok, 1 warning, 1 failure\n")
    assert done.returncode == 1
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    brief = in_process(capsys, "doctor").stdout.decode()
    assert re.findall(r"^(ok|warn|FAIL) ", brief, re.MULTILINE) == ["FAIL", "warn"]


@pytest.mark.parametrize(("workers", "crossing"), [(2, 60_000), (8, 20_000)])
def test_doctor_names_the_remedy_for_job_queues(workers: int, crossing: int) -> None:
    check = check_cross_shard("x", workers, crossing, 100_000)
    assert check.level == "warn"
    assert "a separate instance, with `--workers 1 --policy noeviction`" in check.advice


def test_the_package_runs_as_a_module(tmp_path: Path) -> None:
    assert python(tmp_path, "-m", "shmcache", "--version").stdout[:1].isdigit()


@pytest.mark.parametrize(
    ("backend", "absent"),
    [
        ("django", "django asgiref"),
        ("flask", "flask_caching flask cachelib"),
    ],
)
def test_a_backend_names_the_library_to_install(tmp_path: Path, backend: str, absent: str) -> None:
    program = f"import sys; sys.modules |= dict.fromkeys({absent.split()}); import shmcache.{backend}"
    error = python(tmp_path, "-c", program).stderr.splitlines()[-1]
    assert error.startswith(f"ModuleNotFoundError: No module named '{absent.split()[0]}")


def test_an_old_limits_names_the_version_that_is_needed(tmp_path: Path) -> None:
    version = "3.14.1"
    (tmp_path / "limits.py").write_text(f"__version__ = {version!r}")
    error = python(tmp_path, "-c", "import shmcache.ratelimit").stderr.splitlines()[-1]
    assert error.startswith(f"ImportError: shmcache.ratelimit needs limits 5.8 or later, not {version}")


@pytest.mark.slow
def test_no_help_is_cut_off_at_80_columns(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    def paths(command, *words):
        yield words
        for name in command.list_commands(None) if hasattr(command, "list_commands") else ():
            yield from paths(command.get_command(None, name), *words, name)

    monkeypatch.setenv("COLUMNS", "80")
    screens = {
        words: in_process(capsys, *words, "--help").stdout.decode() for words in paths(get_command(build()))
    }
    assert ("cluster", "status") in screens
    assert not [(words, line) for words, text in screens.items() for line in text.splitlines() if "…" in line]
