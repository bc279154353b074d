"""A step parks instead of passing on, or reading, an output directory that is not what its run has written."""

from pathlib import Path

import pytest

SHARED = """
params.name.type = "string"
[nodes.write]
run = 'mkdir -p out; echo 1 > "out/$NAME"'
env.NAME = "${ params.name }"
output = "files"
output_path = "out"
[nodes.go]
needs = ["write"]
wait = "signal"
[nodes.read]
needs = ["go"]
run = "%s"
[outputs]
read = "${ read.out }"
"""


def test_a_link_that_leads_outside_parks_the_step(graft, write, tmp_path_factory):
    (outside := tmp_path_factory.mktemp("outside") / "data").write_text("1")
    write("make.sh", f"mkdir -p out; rm -f out/data; ln -s {outside} out/data")
    write("flow.toml", 'nodes.make = { run = "sh make.sh", output = "files", output_path = "out/*" }')
    result = graft("run", "flow.toml", "--id", "r")
    assert result.code == 3, result.err
    assert "skips links that lead outside: out/data" in " ".join(result.err.split())
    write("make.sh", f"rm -f out/data; cp {outside} out/data")
    assert graft("retry", "r").code == 0


@pytest.mark.parametrize("command", ["cat out/*", "tar cf all.tar out"])
def test_a_file_that_another_run_has_added_parks_the_reader(graft, write, command):
    write("flow.toml", SHARED % command)
    for name in "ab":
        assert graft("run", "flow.toml", "--id", name, "--name", name).code == 3
    result = graft("signal", "a", "go")
    assert result.code == 3, result.err
    assert "another run has added out/b" in " ".join(result.err.split())
    Path("out/b").unlink()
    assert graft("retry", "a").code == 0
