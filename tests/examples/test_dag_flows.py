"""End-to-end runs of every example on its bundled input."""

from __future__ import annotations

import getpass
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from graft.cli import main
from tests.support.forking import graft_command

ROOT = Path(__file__).resolve().parents[2]
FLOWS = {path.parent.name: path.name for path in sorted((ROOT / "examples").glob("*/flow.*"))}
FLOWS["invoices"] = "flow.py"  # this example demonstrates Python flows


class Examples:
    """A temporary copy of the examples, with a data directory."""

    def __init__(self, path: Path) -> None:
        self.path = path
        shutil.copytree(
            ROOT / "examples", path, ignore=shutil.ignore_patterns("out", "__pycache__"), dirs_exist_ok=True
        )

    def graft(self, *args: str) -> subprocess.CompletedProcess[str]:
        environment = os.environ | {"NO_COLOR": "1", "GRAFT_DATA": str(self.path / "data")}
        # Make the flows use the test interpreter as python3.
        environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{environment['PATH']}"
        return subprocess.run(
            [*graft_command(), *args],
            cwd=self.path,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
        )

    def edit(self, name: str, old: str, new: str) -> None:
        flow = self.path / name / FLOWS[name]
        assert old in flow.read_text()
        flow.write_text(flow.read_text().replace(old, new))

    def run(self, name: str, *args: str, code: int = 0) -> Any:
        """Run an example, verify its replay, and return its outputs, if any."""
        done = self.graft("run", f"{name}/{FLOWS[name]}", *args)
        assert done.returncode == code, done.stdout + done.stderr
        assert main(["replay", "--data", str(self.path / "data")]) == 0
        return json.loads(done.stdout) if done.stdout.strip() else None


@pytest.fixture
def examples(tmp_path: Path) -> Examples:
    """Copy the examples, and lift the limits that a busy machine could exceed."""
    examples = Examples(tmp_path)
    examples.edit("trip", 'timeout = "2s"', 'timeout = "1h"')
    examples.edit("weather", 'timeout = "10s"', 'timeout = "1h"')
    examples.edit("weather", "attempts = 20", "attempts = 99")
    return examples


def test_all_examples_are_discovered() -> None:
    there = "agent almanac crawler deployment hello invoices labels nightly orders refund release traffic trip weather"
    assert list(FLOWS) == there.split()


def test_all_flow_files_are_valid_and_formatted(examples: Examples) -> None:
    files = [
        path for path in examples.path.rglob("*.toml") if not path.name.endswith((".flowtest.toml", "pyproject.toml"))
    ]
    flows = sorted(str(path.relative_to(examples.path)) for path in files)
    checked = examples.graft("check", *flows, "invoices/flow.py")
    assert checked.returncode == 0, checked.stdout + checked.stderr
    formatted = examples.graft("fmt", "--check", *flows)
    assert formatted.returncode == 0, formatted.stdout + formatted.stderr


def test_hello(examples: Examples) -> None:
    assert examples.run("hello") == {"greeting": "Hello, world!", "characters": 13}
    assert examples.run("hello", "--who", "$(id) \"'", "--language", "ja") == {
        "greeting": "こんにちは, $(id) \"'!",
        "characters": 16,
    }


def test_hello_rejects_an_unknown_language(examples: Examples) -> None:
    done = examples.graft("run", "hello/flow.toml", "--language", "English")
    assert done.returncode == 2
    assert "language" in done.stderr


@pytest.mark.release
def test_weather(examples: Examples) -> None:
    assert examples.run("weather") == {"days": 1461, "wettest": "2015-12", "report": "out/report.html"}
    report = (examples.path / "weather" / "out" / "report.html").read_text()
    assert report.count("<rect ") == 48
    assert "<tr><td>2015-12<td>284.5<td>" in report
    shown = examples.graft("show", "--json").stdout
    statuses = {step["path"]: step["status"] for step in map(json.loads, shown.splitlines()) if "path" in step}
    assert statuses["server"] == "cancelled"
    assert statuses["summaries[47]"] == "succeeded"


@pytest.mark.release
def test_weather_recomputes_only_changed_months(examples: Examples) -> None:
    data = examples.path / "weather" / "data" / "seattle-weather.csv"
    examples.run("weather")
    data.write_text(data.read_text().replace("2012/01/02,10.9,", "2012/01/02,11.9,"))
    examples.run("weather")
    shown = [json.loads(line) for line in examples.graft("show", "--json").stdout.splitlines()]
    months = [row for row in shown if row.get("path", "").startswith("summaries[")]
    assert len(months) == 48
    assert [month["path"] for month in months if not month["reason"].startswith("taken from ")] == ["summaries[0]"]


@pytest.mark.release
def test_weather_reports_the_invalid_line(examples: Examples) -> None:
    good = (examples.path / "weather" / "data" / "seattle-weather.csv").read_text().splitlines(keepends=True)
    (examples.path / "weather" / "data" / "gap.csv").write_text("".join(good[:100] + good[101:]))
    done = examples.graft("run", "weather/flow.toml", "--file", "gap.csv")
    assert done.returncode == 1
    assert "line 101: expected 2012-04-09, got 2012-04-10" in done.stderr


@pytest.mark.release
def test_almanac(examples: Examples) -> None:
    assert examples.run("almanac", "--pause", "0") == {"months": 48, "hottest": [35.6, "2014/08/11"]}


@pytest.mark.release
def test_agent(examples: Examples) -> None:
    years = {"Eiffel Tower": 1889, "Golden Gate Bridge": 1937, "difference": 48}
    assert examples.run("agent") == {"answer": "The Eiffel Tower is 48 years older.", "notes": years}
    shown = [json.loads(line) for line in examples.graft("show", "--json").stdout.splitlines()]
    tools = [row["path"] for row in shown if "/" in row.get("path", "")]
    assert tools == ["agent[0]/look_up", "agent[0]/look_up-2", "agent[1]/subtract"]
    tested = examples.graft("test", "agent")
    assert tested.returncode == 0, tested.stdout + tested.stderr


def test_crawler(examples: Examples) -> None:
    broken = ["Gone: 404 for birds.example/7"]
    assert examples.run("crawler") == {"pages": 35, "words": 7465, "longest": 224, "broken": broken}


def test_labels(examples: Examples) -> None:
    assert examples.run("labels") == {"labels": 3, "sheet": str(examples.path / "labels/out/sheet.html")}
    listed = examples.graft("artifacts").stdout.split()
    assert {"out/ord_2.svg", "out/check.log"} <= set(listed)


def test_deployment(examples: Examples) -> None:
    assert examples.run("deployment", "--version", "1.1") == {"versions": ["1.1"]}
    out = examples.path / "deployment" / "out"
    assert sorted(path.name for path in (out / "staging").iterdir()) == ["web-1", "web-2", "web-3"]
    assert (out / "history").read_text() == "staging 1.1 succeeded\n"


@pytest.mark.release
def test_nightly(examples: Examples) -> None:
    assert examples.run("nightly") == {"day": "2026-03-02", "cents": 30700}
    days = ("--from", "2026-03-01", "--to", "2026-03-05")
    for _ in range(2):
        done = examples.graft("backfill", "nightly/flow.toml", *days, "--parallel", "5")
        assert done.returncode == 0, done.stderr
    reports = sorted((examples.path / "nightly" / "out").iterdir())
    assert [report.read_text().split()[1] for report in reports] == ["26800", "30700", "0", "13800", "21900"]
    assert len(examples.graft("runs", "--json").stdout.splitlines()) == 6
    assert examples.graft("schedule", "add", "nightly/flow.toml").returncode == 0
    (schedule,) = map(json.loads, examples.graft("schedule", "ls", "--json").stdout.splitlines())
    assert schedule["next_at"][14:] == "55:00.000Z"


def test_release_survives_an_outage(examples: Examples) -> None:
    outputs = examples.run("release")
    assert outputs["version"] == "1.4.0"
    out = examples.path / "release" / "out"
    assert (out / "depot" / "RELEASES").read_text() == f"1.4.0 {outputs['sha256']}\n"
    greeting = subprocess.run(
        [sys.executable, str(out / "depot" / "greeter-1.4.0.pyz"), "Ada"], capture_output=True, text=True, check=True
    )
    assert greeting.stdout == "Good morning, Ada.\n"
    assert not (out / "build").exists()


@pytest.mark.parametrize(
    "fault",
    [pytest.param(("--outage", "9"), marks=pytest.mark.release), ("--broken",)],
    ids=["depot stays down", "does not start"],
)
def test_release_rolls_back(examples: Examples, fault: tuple[str, ...]) -> None:
    examples.run("release", *fault, "--id", "bad", code=1)
    out = examples.path / "release" / "out"
    assert (out / "alarms").read_text().startswith("bad: ")  # the hook was called
    assert list((out / "depot").iterdir()) == []
    assert (out / "history").read_text() == "1.4.0 failed\n"
    assert not (out / "build").exists()


def test_orders(examples: Examples) -> None:
    totals = {"shipped": 4, "back_ordered": ["ord_1004"], "cents": 21207}
    assert examples.run("orders") == {"totals": totals}
    out = examples.path / "orders" / "out"
    assert (out / "ord_1003.txt").read_text() == "J. Dupont, Lyon, 3658 g\n"
    assert (out / "back-orders").read_text() == "ord_1004: OutOfStock: Desk lamp: 2 wanted\n"


@pytest.mark.release
def test_refund(examples: Examples) -> None:
    assert examples.run("refund", "--cents", "900") == {"cents": 900, "approved": "the rules"}
    examples.run("refund", "--id", "large", code=3)
    assert "Refund 4900 cents for ord_1001?" in examples.graft("inbox").stdout
    wrong = examples.graft("approve", "large", "--field", "cents=0")
    assert wrong.returncode == 2
    assert "`cents`: it must be at least 1, got 0" in wrong.stderr
    done = examples.graft("approve", "large/review", "--field", "cents=4000", "--note", "without the postage")
    assert json.loads(done.stdout) == {"cents": 4000, "approved": getpass.getuser()}
    assert (examples.path / "refund" / "out" / "paid").read_text() == "ord_1001 900\nord_1001 4000\n"


@pytest.mark.release
def test_refund_rejection_and_timeout(examples: Examples) -> None:
    examples.run("refund", "--id", "refused", code=3)
    refused = examples.graft("reject", "refused", "--note", "paid twice")
    assert refused.returncode == 1
    assert "paid twice" in refused.stderr
    examples.edit("refund", '"2d"', '"1ms"')
    assert examples.run("refund") == {"cents": 0, "approved": ""}
    assert not (examples.path / "refund" / "out").exists()


def test_traffic(examples: Examples) -> None:
    pages = {"/about": 5454, "/": 4092, "/shop": 2727, "/news": 2727}
    assert examples.run("traffic", "--megabytes", "3") == {"bytes": 3_000_000, "pages": pages}


@pytest.mark.release
def test_trip(examples: Examples) -> None:
    booked, paid = (examples.path / "trip" / "out" / book for book in ("booked", "paid"))
    assert examples.run("trip")["receipt"] == "receipt for 84900 cents"
    before = set(booked.iterdir())
    examples.run("trip", "--card", "declined", code=1)
    assert set(booked.iterdir()) == before
    examples.edit("trip", 'timeout = "1h"', 'timeout = "2s"')
    assert examples.run("trip", "--answer", "5")["receipt"] == "receipt for 84900 cents"  # the check found it
    assert [entry.read_text() for entry in paid.iterdir()] == ["84900\n"] * 2


@pytest.mark.release
def test_trip_waits_when_compensation_fails(examples: Examples) -> None:
    out = examples.path / "trip" / "out"
    out.mkdir()
    (out / "hotel.closed").touch()
    examples.run("trip", "--card", "declined", code=3)
    assert [entry.read_text() for entry in (out / "booked").iterdir()] == ["hotel"]
    (out / "hotel.closed").unlink()
    assert examples.graft("retry", "last").returncode == 1
    assert list((out / "booked").iterdir()) == []


@pytest.mark.release
def test_invoices(examples: Examples) -> None:
    numbers = ["2026-11-lighthouse", "2026-11-harbour", "2026-11-ferry"]
    assert examples.run("invoices") == {"invoices": numbers, "cents": 382750, "mean": 382750 / 3}
    out = examples.path / "invoices" / "out"
    assert (out / "2026-11-ferry").read_text() == "2 hours: 22000 cents\n"
    examples.run("invoices", "--limit", "1000", code=1)
    assert [path.name for path in out.iterdir()] == ["log"]
    assert (out / "log").read_text() == "2026-11 succeeded\n2026-11 failed\n"
