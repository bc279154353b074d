"""Two mornings of the pipeline, in virtual time."""

import shutil
from datetime import date
from pathlib import Path

import pytest
from daily import app, clicks, orders


@pytest.fixture(autouse=True)
def private_copy(tmp_path, monkeypatch):
    shutil.copytree(Path(__file__).parent / "data", tmp_path / "data")
    monkeypatch.chdir(tmp_path)
    with app.testing():
        yield


def start_loads(day):
    """Start what the schedules would, since those do not fire in a test."""
    orders.enqueue(day)
    clicks.enqueue(day)


def deliver(table, row):
    with Path("data", f"{table}.csv").open("a") as file:
        print(row, file=file)


def test_late_data_updates_the_report():
    day = date(2026, 3, 1)
    start_loads(day)
    app.advance("3h")
    assert Path("out/2026-03-01.txt").read_text() == "orders: 2, clicks: 3\n"

    deliver("orders", "2026-03-01,lamp")
    orders.enqueue(day)
    app.advance("3h")
    assert Path("out/2026-03-01.txt").read_text() == "orders: 3, clicks: 3\n"
    assert not Path("out/alerts.txt").exists()


def test_a_missing_input_alerts_once_and_the_report_follows_it():
    start_loads(date(2026, 3, 2))
    app.advance("5h")
    assert Path("out/alerts.txt").read_text() == "day=2026-03-02: waiting for clicks\n"
    assert not Path("out/2026-03-02.txt").exists()

    deliver("clicks", "2026-03-02,/desks")
    app.advance("30m")
    assert Path("out/2026-03-02.txt").read_text() == "orders: 1, clicks: 1\n"
