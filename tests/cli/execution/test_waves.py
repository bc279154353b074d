"""Untraced nodes that are ready at once share their searches of the project, and never get a stale hit from that."""

import json
from pathlib import Path

import pytest

from graft.dispatch import waves
from graft.worker.cache import project
from graft.worker.cache.project import Project

WIDTH = 5
NUMBERS = range(WIDTH)
# The commands name no data file, so only the digest of the project protects them.
HIDDEN = '"$(echo {} | tr A-Z% a-z/)"'
RAW, MIDDLE, OUT = (HIDDEN.format(f"{directory}%$1") for directory in ("RAW", "MIDDLE", "OUT"))


@pytest.fixture(autouse=True)
def outside(monkeypatch, tmp_path_factory, write):
    """Return a directory outside the project, which commands know as `$OUTSIDE`."""
    directory = tmp_path_factory.mktemp("outside")
    monkeypatch.setenv("OUTSIDE", str(directory))
    monkeypatch.setenv("GRAFT_OBSERVE", "off")
    monkeypatch.setattr(waves, "MAX_NARROW_NODES", 1)
    monkeypatch.setattr(waves, "WAVE_SECONDS", 1e6)
    monkeypatch.setattr(project, "WAVE_SEARCHES", 1e9)
    for number in NUMBERS:
        write(f"raw/{number}", "raw\n")
    write("copy.sh", f"mkdir -p out; cat {RAW} > {OUT}")
    return directory


@pytest.fixture
def run(graft, write):
    """Return a function that runs some nodes in two slots, and returns the names of the hits."""

    def run(nodes, code=0):
        write("flow.toml", "\n".join(nodes))
        result = graft("run", "flow.toml", "--json", "-j", "2")
        assert result.code == code, result.err
        events = map(json.loads, result.out.splitlines())
        return {event["path"] for event in events if "taken from" in (event.get("reason") or "")}

    return run


def node(name, command, needs=(), *, is_cached=True):
    cache = ', cache = "1d"' if is_cached else ""
    return f"nodes.{name} = {{ run = {json.dumps(command)}, needs = {list(needs)}{cache} }}"


def wait_for(file):
    return f'for _ in $(seq 1200); do test -e "$OUTSIDE/{file}" && break; sleep 0.05; done'


COPIES = [node(f"copy{number}", f"sh copy.sh {number}") for number in NUMBERS]


def test_nodes_compare_and_learn_once_and_hit_by_their_third_run(run, write, monkeypatch):
    run(COPIES)
    calls = []
    for name in ("_compare", "_learn"):
        method = getattr(Project, name)
        monkeypatch.setattr(Project, name, lambda *given, method=method: calls.append(method) or method(*given))
    run(COPIES)
    assert len(calls) == 2
    assert len(run(COPIES)) == WIDTH
    write("raw/3", "edited\n")
    write("out/1", "damaged\n")
    run(COPIES)
    assert (Path("out/3").read_text(), Path("out/1").read_text()) == ("edited\n", "raw\n")


def test_node_that_becomes_ready_later_does_not_use_the_earlier_snapshot(run, write, outside, monkeypatch):
    def take_snapshot(self):
        snapshot = take(self)
        (outside / "snapshot").touch()
        return snapshot

    take = Project.snapshot
    monkeypatch.setattr(Project, "snapshot", take_snapshot)
    write("join.sh", f"mkdir -p out; cat {RAW} {MIDDLE} > {OUT}")
    write("middle/0", "old\n")
    fetch = f'{wait_for("snapshot")}; cmp -s "$OUTSIDE/remote" middle/0 || cp "$OUTSIDE/remote" middle/0'
    nodes = [
        node("early", "true"),
        node("fetch", fetch, is_cached=False),
        node("join", "sh join.sh 0", ["fetch"]),
    ]
    for text in ("old\n", "old\n", "new\n"):
        (outside / "remote").write_text(text)
        (outside / "snapshot").unlink(missing_ok=True)
        run(nodes)
        assert Path("out/0").read_text() == f"raw\n{text}"


def test_file_that_a_dependent_changes_does_not_pass_for_the_work_of_the_wave(run, write, outside):
    write("stamp.sh", f'echo stamp >> {OUT}; touch "$OUTSIDE/stamped"')
    nodes = [node("slow", wait_for("stamped")), *COPIES[:2], node("stamp", "sh stamp.sh 0", ["copy0"], is_cached=False)]
    for _ in range(4):
        (outside / "stamped").unlink(missing_ok=True)
        run(nodes)
        assert Path("out/0").read_text() == "raw\nstamp\n"


@pytest.mark.release
def test_finished_nodes_hit_after_the_last_of_their_wave_has_failed(run, write, outside):
    fails = node("fails", f'{wait_for("done")}; test ! -e "$OUTSIDE/broken"')
    nodes = [fails, *COPIES, node("last", 'touch "$OUTSIDE/done"')]
    run(nodes)
    run(nodes)
    write("note", "an edit")
    (outside / "done").unlink()
    (outside / "broken").touch()
    run(nodes, code=1)
    (outside / "broken").unlink()
    assert run(nodes) >= {f"copy{number}" for number in NUMBERS}


@pytest.mark.parametrize(("needs", "seconds"), [(["copy0"], 0), ([f"copy{number}" for number in NUMBERS], 1e6)])
def test_waves_are_short_if_an_uncached_step_may_run_meanwhile(run, monkeypatch, needs, seconds):
    joined = []
    join = waves.Waves.join
    monkeypatch.setattr(waves.Waves, "join", lambda *given: joined.append(join(*given)) or joined[-1])
    run([*COPIES, node("log", "date > log", needs, is_cached=False)])
    assert {wave.min_seconds for wave in joined if wave} == {seconds}
