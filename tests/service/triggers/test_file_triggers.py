"""File triggers."""

import glob
import os
import sys

import pytest

from graft.service.triggers import files, polling, watcher
from graft.service.triggers.files import find_files
from tests.support.triggers import ONE_AT_A_TIME, open_triggers
from tests.support.waiting import until

RULE = "file = '*.csv'\nparams.text = '${ trigger.name } ${ trigger.size }'\n"
AT_ONCE = RULE + "settle = '0s'\n"


def write(path, text="x", modified=1000):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    os.utime(path, (modified, modified))


async def test_file_fires_once_it_stops_changing(triggers, monkeypatch):
    clock, skipped = type(triggers.host.environment.clock), 0
    monotonic = triggers.host.environment.clock.monotonic
    monkeypatch.setattr(clock, "monotonic", lambda _: monotonic() + skipped)
    await triggers.deploy(RULE + "settle = '10m'")
    for text in ("a", "ab", "abc"):  # its old timestamp proves nothing
        write(triggers.api.base / "a.csv", text)
        assert [await triggers.poll(), await triggers.poll()] == [0, 0]
        skipped += 600
    assert [await triggers.poll(), await triggers.poll()] == [1, 0]
    assert await triggers.texts() == ["a.csv 3"]


async def test_each_version_needs_a_new_marker(triggers):
    await triggers.deploy(RULE + "marker = '.done'")
    for size in (1, 2):
        write(triggers.api.base / "a.csv", "x" * size, size)
        assert await triggers.poll() == 0
        write(triggers.api.base / "a.csv.done", "", size)
        assert await triggers.poll() == 1
    assert await triggers.texts() == ["a.csv 1", "a.csv 2"]


async def test_file_that_stays_never_fires_again(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "EXPIRY_INTERVAL_SECONDS", 0)
    unmoved, moved = tmp_path / "flows/kept.csv", tmp_path / "flows/moved.csv"
    write(unmoved)
    write(moved)
    async with open_triggers(tmp_path) as triggers:
        await triggers.deploy(AT_ONCE)
        assert await triggers.poll() == 2
        await triggers.remove_runs()
    moved.unlink()
    async with open_triggers(tmp_path) as triggers:
        triggers.skip_days(monkeypatch, 100)
        await watcher.TriggerWatcher(triggers.host).expire_receipts()
        assert await triggers.poll() == 0
        unmoved.unlink()  # briefly, as when a volume is remounted
        assert await triggers.poll() == 0
        write(unmoved)
        write(moved)
        await triggers.poll()
        assert await triggers.texts() == ["moved.csv 1"]


async def test_failed_file_is_retried_after_a_deploy(triggers):
    write(triggers.api.base / "a.csv")
    await triggers.deploy(AT_ONCE + "when = 'int(trigger.name) > 0'")
    assert [await triggers.poll(), await triggers.poll()] == [1, 0]
    await triggers.deploy(AT_ONCE)
    await triggers.poll()
    assert [firing.outcome for firing in (await triggers.status()).firings] == ["started", "failed"]


async def test_files_wait_for_the_concurrency_limit_in_order(triggers):
    for modified, name in enumerate("cab"):
        write(triggers.api.base / f"{name}.csv", modified=modified)
    await triggers.deploy(AT_ONCE, ONE_AT_A_TIME)
    for name in "cab":
        assert await triggers.poll() == 1
        status = await triggers.status()
        assert status.firings[0].event.endswith(f"{name}.csv")
        assert ("cannot start yet" in status.problem) == (name != "b")
        await triggers.engine.cancel(status.firings[0].run_id)
        await triggers.engine.wait_end(status.firings[0].run_id)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems reject the name")
async def test_undecodable_name_does_not_block_other_files(triggers):
    write(triggers.api.base / os.fsdecode(b"caf\xe9.csv"))
    write(triggers.api.base / "café.csv")
    await triggers.deploy(AT_ONCE)
    await triggers.poll()
    assert await triggers.texts() == ["café.csv 1"]
    assert "is not UTF-8" in (await triggers.status()).problem


async def test_watcher_follows_deployments_and_reports_problems(triggers, monkeypatch):
    monkeypatch.setattr(watcher, "CHECK_SECONDS", 0.01)
    monkeypatch.setattr(polling, "POLL_SECONDS", 0.01)
    triggers.host.start_schedules()
    write(triggers.api.base / "a.csv")
    await triggers.deploy(AT_ONCE.replace("*.csv", "typo/*.csv"))
    assert "No such file or directory" in await until(lambda: triggers.host.engine.state.triggers["f:file"].problem)
    await triggers.deploy(AT_ONCE)
    assert await until(triggers.texts) == ["a.csv 1"]
    assert (await triggers.status()).problem == ""


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [("*", "a.csv"), ("**", "a.csv b.csv"), ("s*/*.csv", "b.csv"), ("*.part", "a.csv.part"), (".ready", ".ready")],
)
def test_scan_skips_partial_hidden_and_special_files(tmp_path, pattern, expected):
    root = tmp_path / "[1]" / ".in"
    for name in ("a.csv", "a.csv.part", ".ready", "~$a.csv", "sub/b.csv", ".staging/c.csv"):
        write(root / name)
    (root / "loop").symlink_to(root)
    (root / "broken").symlink_to("nowhere")
    os.mkfifo(root / "pipe")
    paths = find_files(f"{glob.escape(str(root))}/{pattern}", "")
    assert sorted(os.path.basename(file.path) for file in paths if not file.obstacle) == expected.split()


async def test_renamed_trigger_repeats_no_file(triggers):
    write(triggers.api.base / "jan.csv")
    await triggers.deploy(AT_ONCE)
    await triggers.poll()
    await triggers.deploy(AT_ONCE.replace("*.csv", "*.c?v") + "name = 'monthly'")
    write(triggers.api.base / "feb.csv")
    await triggers.poll()
    assert await triggers.texts() == ["jan.csv 1", "feb.csv 1"]
    assert "handled by the trigger `file`" in {firing.reason for firing in (await triggers.status()).firings}
    await triggers.deploy(AT_ONCE)
    write(triggers.api.base / "jan.csv", "new")
    await triggers.poll()
    assert await triggers.texts() == ["jan.csv 1", "feb.csv 1", "jan.csv 3"]


async def test_trigger_does_not_take_over_from_one_that_it_was_deployed_with(triggers):
    write(triggers.api.base / "jan.csv")
    await triggers.deploy(AT_ONCE)
    await triggers.poll()
    await triggers.deploy(f"{AT_ONCE}[[triggers]]\nname = 'audit'\n{AT_ONCE}")
    await triggers.deploy(AT_ONCE + "name = 'audit'")
    await triggers.poll()
    assert await triggers.texts() == ["jan.csv 1"] * 2


def test_a_file_that_matches_only_in_another_case_is_reported(tmp_path):
    for name in ("Report.XLSX", "b.xlsx", "c.txt"):
        write(tmp_path / name)
    files = {os.path.basename(file.path): file.obstacle for file in find_files(f"{tmp_path}/*.xlsx", "")}
    assert files == {"b.xlsx": "", "Report.XLSX": "is skipped, because the pattern is case-sensitive"}
