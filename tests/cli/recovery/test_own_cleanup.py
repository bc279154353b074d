"""A run's own cleanup makes no step stale, and a missing output repeats no finished ordinary step."""

import json
from pathlib import Path

import pytest

NIGHTLY = """
    nodes.fetch = { run = "seq 3 > rows.tmp; echo fetch >> calls", cache = "1d" }
    nodes.load = { needs = ["fetch"], run = "cat rows.tmp >> table.csv" }
    nodes.notify = { needs = ["%s"], run = "test -e chat-is-up" }
"""
TIDY = """
    from pathlib import Path

    def tidy():
        for file in Path().glob("*.tmp"):
            file.unlink()

    if __name__ == "__main__":
        tidy()
"""
CLEANUPS = ["run = 'rm -f rows.tmp'", "run = 'rm -f *.tmp'", "run = 'python3 tidying.py'", "python = 'tidying:tidy'"]


def lines(name):
    return Path(name).read_text().split()


@pytest.mark.parametrize("cleanup", CLEANUPS)
@pytest.mark.parametrize("place", ["node", "finally"])
def test_a_retry_after_the_runs_cleanup_runs_only_the_failed_step(graft, write, place, cleanup):
    write("tidying.py", TIDY)
    if place == "node":
        write("flow.toml", NIGHTLY % "tidy" + f"nodes.tidy = {{ needs = ['load'], {cleanup} }}")
    else:
        write("flow.toml", NIGHTLY % "load" + f"finally.tidy = {{ {cleanup} }}")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert not Path("rows.tmp").exists()
    assert graft("retry", "r", "--stale", "fail").code == 1
    write("chat-is-up", "")
    assert graft("retry", "r", "--stale", "fail").code == 0
    assert (lines("table.csv"), lines("calls")) == (["1", "2", "3"], ["fetch"])


@pytest.mark.parametrize("cleanup", CLEANUPS)
def test_the_cleanup_of_a_successful_run_is_remembered_when_it_is_repeated(graft, write, cleanup):
    write("tidying.py", TIDY)
    write("flow.toml", NIGHTLY % "load" + f"finally.tidy = {{ {cleanup} }}")
    write("chat-is-up", "")
    assert graft("run", "flow.toml", "--id", "r").code == 0
    for _ in range(2):
        assert graft("retry", "r", "--from", "notify", "--stale", "fail").code == 0


@pytest.mark.parametrize("count", [3, 150])
@pytest.mark.parametrize("cleanup", ["rm -r parts", "find parts -type f -delete"])
def test_the_cleanup_of_a_directory_makes_nothing_stale(graft, write, count, cleanup):
    flow = f"""
        nodes.split = {{ run = "mkdir -p parts; (cd parts; seq {count} | split -l1); ls parts", effect = "pure" }}
        nodes.load = {{ needs = ["split"], run = "cat parts/*", cache = "1d" }}
        nodes.tidy = {{ needs = ["load"], run = "{cleanup}" }}
        nodes.notify = {{ needs = ["tidy"], run = "false" }}
    """
    write("flow.toml", flow)
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert graft("retry", "r", "--stale", "fail").code == 1


def test_the_cleanup_of_files_that_a_cached_function_has_listed(graft, write):
    write(
        "counting.py", "from pathlib import Path\ndef count(): return [x.read_text() for x in Path('inbox').iterdir()]"
    )
    flow = """
        nodes.count = { python = "counting:count", cache = "1d" }
        nodes.tidy = { needs = ["count"], run = "rm -f inbox/*" }
        nodes.notify = { needs = ["tidy"], run = "false" }
    """
    write("flow.toml", flow)
    write("inbox/a", "1")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert graft("retry", "r", "--stale", "fail").code == 1
    write("inbox/b", "2")
    assert "inbox, which count reads, has changed" in graft("retry", "r", "--stale", "fail").err


@pytest.mark.parametrize(
    "load", ["needs = ['check'], run = 'cat rows.tmp'", "needs = ['check', 'fetch'], run = 'cat $(echo rows.tmp)'"]
)
def test_a_file_is_made_again_for_a_step_that_has_yet_to_read_it(graft, write, load):
    flow = f"""
        nodes.fetch = {{ run = "echo 3 > rows.tmp", cache = "1d" }}
        nodes.between = {{ needs = ["fetch"], run = "true", effect = "pure" }}
        nodes.check = {{ needs = ["between"], run = "test -e ok" }}
        nodes.load = {{ {load} }}
        finally.tidy.run = "rm -f *.tmp"
        outputs.rows = "${{ load.out }}"
    """
    write("flow.toml", flow)
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("ok", "")
    assert json.loads(graft("retry", "r").out) == {"rows": "3"}


@pytest.mark.parametrize(("options", "rows"), [([], 3), (["--stale", "rerun"], 6)])
def test_a_missing_output_repeats_an_ordinary_step_only_on_request(graft, write, options, rows):
    write("flow.toml", NIGHTLY % "load")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    Path("rows.tmp").unlink()
    write("chat-is-up", "")
    result = graft("retry", "r", *options)
    assert len(lines("table.csv")) == rows
    assert ("warning: rows.tmp, which fetch writes, no longer exists" in result.err) == (rows == 3)


def test_an_edited_output_reruns_the_ordinary_steps_behind_it_only_on_request(graft, write):
    write("flow.toml", NIGHTLY % "load")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("rows.tmp", "junk")
    write("chat-is-up", "")
    assert graft("retry", "r").code == 2
    assert graft("retry", "r", "--stale", "rerun").code == 0
    assert len(lines("table.csv")) == 6


def test_a_file_that_is_removed_while_the_run_waits_is_not_its_cleanup(graft, write):
    write("flow.toml", NIGHTLY % "ok" + 'nodes.ok = { needs = ["load"], wait = "approval" }')
    assert graft("run", "flow.toml", "--id", "r").code == 3
    Path("rows.tmp").unlink()
    graft("approve", "r/ok")
    assert "rows.tmp, which fetch writes, no longer exists" in graft("retry", "r", "--plan").err


def test_a_cleanup_that_runs_again_does_not_need_what_it_has_removed(graft, write):
    write("flow.toml", NIGHTLY % "tidy" + """nodes.tidy = { needs = ["load"], run = "find . -name '*.tmp' -delete" }""")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("chat-is-up", "")
    assert graft("retry", "r", "--stale", "rerun").code == 0
    assert lines("table.csv") == ["1", "2", "3"]


def test_a_source_that_is_removed_while_a_step_fails_is_not_its_cleanup(graft, write):
    write(
        "flow.toml", """nodes.a.run = 'cat source'\nnodes.b = { needs = ['a'], run = 'eval "$(cat editor)"; false' }"""
    )
    write("source", "")
    write("editor", "rm source")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert "source, which a reads, no longer exists" in graft("retry", "r", "--plan").err
