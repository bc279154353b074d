"""`graft logs --tail` reads backwards, and prints the lines with which `graft logs` ends."""

import re
from pathlib import Path

import pytest

from graft.worker.logs import slices, store

FLOW = """
    [nodes.a]
    for_each = [1, 2, 3]
    run = "seq 700 | sed 's/^100$/ERROR &/'"
    output = "none"
    [nodes.b]
    needs = ["a"]
    run = "head -c 40000 /dev/zero | tr '\\\\0' x; echo; seq 20"
    output = "none"
"""


@pytest.mark.parametrize("options", [[], ["a"], ["a[1]"], ["--level", "error"]], ids=str)
def test_the_tail_is_the_end_of_the_log(graft, write, options):
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml").code == 0
    lines = graft("logs", "last", *options).out.splitlines()
    assert len(lines) >= 3
    for count in (2, 25, 1500, 5000):
        assert graft("logs", "last", "-n", str(count), *options).out.splitlines() == lines[-count:]


def test_the_tail_reads_only_the_end(graft, write, monkeypatch):
    write("flow.toml", "nodes.a = { run = 'seq 50000', output = 'none' }")
    assert graft("run", "flow.toml").code == 0
    assert max(path.stat().st_size for path in Path(".graft/logs").rglob("*.log")) > 1_000_000
    sizes = []
    read_file = slices._read_file

    def counted(*arguments):
        data = read_file(*arguments)
        sizes.append(len(data))
        return data

    monkeypatch.setattr(slices, "_read_file", counted)
    monkeypatch.setattr(store.LogStore, "read", lambda *_: pytest.fail("the log is read from its start"))
    assert graft("logs", "-n", "2").out == "a | 49999\na | 50000\n"
    assert 0 < sum(sizes) < 50_000


@pytest.mark.parametrize("length", [65_540, 100_000], ids=["short last chunk", "long last chunk"])
def test_a_line_that_is_stored_in_chunks_counts_once(graft, write, length):
    write("flow.toml", f"""nodes.a = {{ run = "echo first; printf '%0{length}d\\\\nlast\\\\n' 1", output = 'none' }}""")
    assert graft("run", "flow.toml").code == 0
    assert list(map(len, graft("logs", "last", "a", "-n", "2").out.splitlines())) == [length, len("last")]


def test_steps_that_write_in_one_millisecond_have_the_same_order_in_the_tail(graft, write):
    write("flow.toml", "nodes.a = { for_each = [1, 2, 3], run = 'seq 3', output = 'none' }")
    assert graft("run", "flow.toml").code == 0
    for path in Path(".graft/logs").rglob("*.log"):
        path.write_bytes(re.sub(rb"(?m)^\S+", b"2026-01-01T00:00:00.000Z", path.read_bytes()))
    lines = [f"a[{item}] | {number}" for item in range(3) for number in (1, 2, 3)]
    assert graft("logs").out.splitlines() == lines
    assert graft("logs", "-n", "4").out.splitlines() == lines[-4:]
