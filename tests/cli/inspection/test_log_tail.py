"""`graft logs --tail` reads backwards, and prints the lines with which `graft logs` ends."""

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
    lines = graft("logs", "last", "--json", *options).out.splitlines()
    assert len(lines) >= 3
    for count in (2, 25, 1500, 5000):
        assert graft("logs", "last", "--json", "-n", str(count), *options).out.splitlines() == lines[-count:]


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
