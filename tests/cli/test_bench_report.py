"""`shmcache bench report` and `--plot`."""

import dataclasses
import json
import runpy
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest
import typer
from typer.testing import CliRunner

from shmcache.cli.bench import command, report
from shmcache.cli.bench.common import plot
from shmcache.cli.bench.common.results import Row

ROOT = Path(__file__).parents[2]
PUBLISHED = ROOT / "docs/reference/benchmark-results"
ROWS = [
    Row("GET", 0.2, "us", peer="Redis", peer_value=80, ratio=400),
    Row("EVAL", 20, "us", peer="Redis", peer_value=10, ratio=0.5),
    Row("alone", 3, "ms"),
]


def bench(*words: object) -> tuple[int, str]:
    app = typer.Typer(rich_markup_mode=None)
    command.register(app)
    result = CliRunner().invoke(app, ["bench", *map(str, words)], catch_exceptions=False)
    return result.exit_code, result.output


def test_the_published_page_is_that_of_its_results() -> None:
    """If not, run `shmcache bench report docs/reference/benchmark-results --only ""`."""
    results = json.loads((PUBLISHED / "results.json").read_text())
    headlines = {name for name, section in report.SECTIONS.items() if not section.command}
    assert headlines <= results["benchmarks"].keys() <= report.SECTIONS.keys()
    assert (PUBLISHED / "README.md").read_text() == report.page(results)


def test_the_published_results_are_few_and_of_one_run() -> None:
    results = json.loads((PUBLISHED / "results.json").read_text())
    assert results["setup"]["commit"]
    assert not any("setup" in found or found["trial"] for found in results["benchmarks"].values())
    assert sum(len(report._rows(results, name)) for name in results["benchmarks"]) <= 60
    assert sum(len(page.read_text().split()) for page in PUBLISHED.glob("*.md")) < 7_000


def test_the_chart_of_the_readme_is_that_of_the_published_results() -> None:
    """If not, run `python scripts/readme_chart.py > docs/assets/latency.svg`."""
    chart = runpy.run_path(str(ROOT / "scripts/readme_chart.py"))["chart"]()
    assert (ROOT / "docs/assets/latency.svg").read_text() == chart
    assert any((each.text or "").startswith("Redis ") for each in ElementTree.fromstring(chart))


@pytest.mark.slow
def test_a_plot_has_the_rows_with_a_peer_and_is_deterministic(tmp_path: Path) -> None:
    first, second = tmp_path / "1.svg", tmp_path / "2.svg"
    assert plot.draw(first, "title", ROWS) and plot.draw(second, "title", ROWS)
    assert first.read_bytes() == second.read_bytes()
    texts = {element.text for element in ElementTree.parse(first).iter()}
    assert {"GET", "400x", "EVAL", "0.50x", "title, against Redis"} <= texts and "alone" not in texts


@pytest.mark.slow
def test_a_benchmark_prints_its_hardware_and_draws(tmp_path: Path, redis_server_program: str) -> None:
    code, output = bench("memory", "--keys", 1000, "--rows", "keys", "--plot", tmp_path / "memory.svg")
    assert code == 0 and "GB RAM" in output
    assert "Redis" in (tmp_path / "memory.svg").read_text()


def test_a_plot_that_cannot_be_drawn_is_refused_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shmcache.cli.bench.memory.memory.run", lambda *_: pytest.fail("it ran"))
    assert bench("memory", "--plot", tmp_path / "plot.png")[0] == 2
    assert bench("memory", "--plot", tmp_path / "missing/plot.svg")[0] == 2
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    for words in (("memory", "--plot", tmp_path / "plot.svg"), ("report", tmp_path, "--only", "")):
        code, output = bench(*words)
        assert code == 2 and "matplotlib" in output


@pytest.mark.slow
def test_a_report_keeps_other_results_and_survives_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = [dataclasses.asdict(row) for row in ROWS]
    earlier = {"resp": {"command": "shmcache bench resp", "trial": False, "rows": rows}}
    (tmp_path / "results.json").write_text(
        json.dumps({"setup": report._setup(tmp_path), "benchmarks": earlier})
    )
    monkeypatch.setitem(report.SECTIONS, "local", report.Section("Broken", "", trial="--no-such-option"))
    code, output = bench("report", tmp_path, "--trial", "--only", "local,growth")
    assert code == 1 and "--only local" in output
    page = (tmp_path / "README.md").read_text()
    assert "| 400x |" in page and "| **0.50x** |" in page and "(resp.svg)" in page
    assert "trial run" in page and "longest single SET" in page and "Broken" not in page
    assert [path.name for path in tmp_path.glob("*.svg")] == ["resp.svg"]


@pytest.mark.slow
def test_a_section_from_another_machine_has_its_own_setup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    setup = {"hardware": "an abacus", "versions": {}, "variables": []}
    (tmp_path / "results.json").write_text(json.dumps({"setup": setup, "benchmarks": {}}))
    redis = Row("DEL", 9, "per s", "", "Redis", 3, 3, group="port", cpu_us=7, peer_half_p99_us=8)
    rows = map(dataclasses.asdict, (redis, dataclasses.replace(redis, peer="Valkey", ratio=4)))
    monkeypatch.setattr(report, "_measure", lambda *_: {"command": "c", "trial": False, "rows": list(rows)})
    assert bench("report", tmp_path, "--only", "commands")[0] == 0
    top, section = (tmp_path / "README.md").read_text().split("## Single commands")
    assert "an abacus" in top and "GB RAM" not in top and "GB RAM" in section
    assert "| DEL | 9 per s | 7 us | Redis | 3 per s | 8 us | 3.0x |" in section.split("### ")[1]
    assert "Valkey" not in section.split("### ")[1]
    assert "against Redis" in (tmp_path / "commands.svg").read_text()
