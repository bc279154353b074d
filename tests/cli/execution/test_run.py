"""In-process tests of `graft run`: golden output, exit codes, `--json`, `--from` and `--id`."""

from __future__ import annotations

import json
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from tests.support.commands import Graft
from tests.support.screens import golden, steady, without_digest
from tests.worker.test_lost_responses import serve

ROOT = Path(__file__).resolve().parents[3]
SHOP = """
    graft = 1
    name = "shop"

    [params.order]
    type = "string"
    doc = "which order"

    [nodes.fetch]
    run = "echo fetching $ORDER; test -e stock"
    env = { ORDER = "${ params.order }" }

    [nodes.pack]
    needs = ["fetch"]
    for_each = ["box", "tape"]
    value = "${ item }"

    [finally.tidy]
    value = "${ run.status }"

    [outputs]
    packed = "${ pack.out }"
"""


@pytest.fixture
def shop(write: Any, tmp_path: Path) -> Path:
    write("flow.toml", SHOP)
    return tmp_path


def test_successful_run(graft: Graft, shop: Path) -> None:
    (shop / "stock").touch()
    result = graft("run", "flow.toml", "--order", "7", "--id", "mine")
    assert result.code == 0
    assert json.loads(result.out) == {"packed": ["box", "tape"]}
    assert steady(result.err) == golden("""
        <s>  mine     running
        <s>  fetch    running
        <s>  fetch    succeeded in <took>
        <s>  pack     running
        <s>  pack[0]  succeeded
        <s>  pack[1]  succeeded
        <s>  pack     succeeded in <took>
        <s>  tidy     succeeded
        ✓ shop succeeded in <took>  mine
    """)


def test_failed_run_and_retry(graft: Graft, shop: Path) -> None:
    result = graft("run", "flow.toml", "--order", "7", "--id", "mine")
    assert (result.code, result.out) == (1, "")
    ending = steady(result.err[result.err.index("✗ shop") :])
    assert ending == golden("""
        ✗ shop failed in <took>  mine

        fetch  exit.1: the command exited with 1
            │ fetching 7

          graft logs mine fetch  show the full log
          graft show mine        show every step
          graft retry mine       retry the failed steps
    """)

    shown = graft("show", "mine")
    assert shown.code == 0
    assert steady(shown.out) == golden("""
        ✗ shop failed in <took>  mine
          started <moment> by <user>
          order = "7"

          ✗ fetch  <took>  exit.1
          ⊘ pack   it never started
          ✓ tidy   <took>

        fetch  exit.1: the command exited with 1
            fetching 7
    """)

    planned = graft("retry", "mine", "--plan")
    assert (planned.code, planned.out) == (0, "")
    assert without_digest(planned.err) == golden("""
        retry mine (shop), generation 2
          runs again: fetch, pack, tidy
          further steps are known only once these run: pack
    """)

    (shop / "stock").touch()
    retried = graft("retry", "last")
    assert retried.code == 0
    assert json.loads(retried.out) == {"packed": ["box", "tape"]}
    assert "✓ shop succeeded" in retried.err

    again = graft("retry", "last")
    assert again.code == 2
    assert again.err == "error: run mine succeeded\n  name a step to rerun from: --from NODE\n"

    from_pack = graft("retry", "mine", "--from", "pack", "--plan")
    assert without_digest(from_pack.err) == golden("""
        retry mine (shop), generation 3
          runs again: pack, tidy
          further steps are known only once these run: pack
          keeps: fetch
    """)


def test_failure_is_reported_once_in_full(graft: Graft, write: Any) -> None:
    write("flow.toml", 'graft = 1\nname = "wide"\n[nodes.a]\nrun = "printf %01500d 0; exit 1"\n')
    result = graft("run", "flow.toml")
    assert result.code == 1
    assert result.err.count("0" * 1500) == 1
    assert graft("show").out.count("exited with 1") == 1


def fail_items(graft: Graft, write: Any, items: list[str], action: str) -> str:
    """Run a map until all its items have failed, and return the summary."""
    tolerate = len(items) - 1
    write("flow.toml", f"[nodes.total]\nfor_each = {items}\ntolerate = {tolerate}\n{action}")
    result = graft("run", "flow.toml", "--id", "r")
    assert result.code == 1, result.err
    return result.err.partition(" flow failed in ")[2]


@pytest.mark.parametrize(
    ("action", "repeated"),
    [
        ("python = 'regions:total'\nwith.region = '${ item }'", "raise KeyError(region)"),
        ("run = 'echo no data >&2; false'", "no data"),
        ("run = 'echo $$; echo no data >&2; false'", "no data"),
        ("run = 'seq 12 >&2; echo no data >&2; false'", "no data"),
    ],
)
def test_items_that_fail_alike_are_named_and_share_a_traceback(
    graft: Graft, write: Any, action: str, repeated: str
) -> None:
    write("regions.py", "def total(region):\n    raise KeyError(region)")
    for text in (fail_items(graft, write, ["north", "south"], action), graft("show").out):
        assert text.count(repeated) == 1
        assert "\ntotal[0] north  " in text
        assert "\ntotal[1] south  " in text
        assert text.count(" as total[") == 1


def test_repeated_errors_do_not_displace_a_different_one(graft: Graft, write: Any) -> None:
    action = "nodes.load = { run = 'echo $TEXT >&2; false', env.TEXT = '${ item }' }"
    summary = fail_items(graft, write, ["north"] * 6 + ["south"], action)
    assert "\ntotal[6]/load south  " in summary
    assert "2 more errors" in summary


def test_an_empty_inbox_refers_to_the_failed_runs(graft: Graft, write: Any) -> None:
    write("flow.toml", "nodes.a.run = 'false'")
    graft("run", "flow.toml", "--id", "broken", "--data", "elsewhere")
    result = graft("inbox", "--data", "elsewhere")
    assert (result.code, result.out) == (0, "")
    assert "nothing needs attention" not in result.err
    assert "broken" in graft(*result.err.split("`")[1].split()[1:]).out


@pytest.mark.parametrize(("status", "is_undone"), [(504, True), (520, False), (524, False)])
def test_520_and_524_leave_a_notice_instead_of_an_undo(graft: Graft, write: Any, status: int, is_undone: bool) -> None:
    with serve(str(status)) as port:
        request = f"http = {{ url = 'http://127.0.0.1:{port}', method = 'POST' }}"
        write("flow.toml", f"[nodes.charge]\n{request}\nundo.run = 'touch undone'")
        result = graft("run", "flow.toml")
    assert result.code == 1
    assert f"http.{status}" in result.err
    assert Path("undone").exists() == is_undone
    assert ("not undone" in graft("inbox").out) != is_undone


def test_start_with_same_id_is_idempotent(graft: Graft, shop: Path) -> None:
    (shop / "stock").touch()
    first = graft("run", "flow.toml", "--order", "7", "--id", "mine")
    again = graft("run", "flow.toml", "--order", "7", "--id", "mine")
    assert (again.code, again.out) == (0, first.out)
    assert "fetch" not in again.err
    other = graft("run", "flow.toml", "--order", "8", "--id", "mine")
    assert other.code == 2
    assert other.err.startswith("error: run mine already exists with a different flow or different params\n")


def test_json_output_is_one_object_per_line(graft: Graft, shop: Path) -> None:
    (shop / "stock").touch()
    outcome = graft("run", "flow.toml", "--order", "7", "--id", "mine", "--json")
    assert (outcome.code, outcome.err) == (0, "")
    *events, result = [json.loads(line) for line in outcome.out.splitlines()]
    assert events[0].keys() == {"type", "run", "seq", "at", "path", "what", "attempt", "reason", "stale"}
    assert {event["type"] for event in events} == {"event"}
    assert [event["seq"] for event in events] == sorted(event["seq"] for event in events)
    assert [(event["path"], event["what"]) for event in events][-1] == ("", "succeeded")
    assert result["type"] == "result"
    assert (result["status"], result["exit_code"]) == ("succeeded", 0)
    assert result["outputs"] == {"packed": ["box", "tape"]}
    assert result["params"] == {"order": "7"}
    listed = graft("events", "mine", "--json")
    assert [json.loads(line) for line in listed.out.splitlines()] == events
    middle = events[2]["seq"]
    rest = graft("events", "mine", "--json", "--after", str(middle))
    assert [json.loads(line) for line in rest.out.splitlines()] == events[3:]


def test_ephemeral_run_leaves_no_files(graft: Graft, shop: Path) -> None:
    (shop / "stock").touch()
    result = graft("run", "flow.toml", "--order", "7", "--ephemeral")
    assert result.code == 0
    assert sorted(path.name for path in shop.iterdir()) == ["flow.toml", "stock"]


def test_the_data_directory_can_be_chosen(graft: Graft, shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    result = graft("run", "flow.toml", "--order", "7", "--data", "my data")
    assert result.code == 1
    assert "graft retry shop-" in result.err
    assert "--data 'my data'" in result.err
    assert graft("runs").err == golden("""
        error: there is no data directory .graft
          nothing has been run here; use --data DIR to select another directory
    """)
    monkeypatch.setenv("GRAFT_DATA", "my data")
    assert "✗ failed" in graft("runs").out


def test_dry_run(graft: Graft, shop: Path) -> None:
    result = graft("run", "flow.toml", "--order", "7", "--dry-run")
    assert (result.code, result.err) == (0, "")
    assert result.out == golden("""
        shop would run (nodes with the same number run in parallel):
          order = "7"
          1  fetch  run  echo fetching $ORDER; test -e stock
          2  pack  value  per item  after fetch
          3  tidy  value  finally
    """)
    assert not (shop / ".graft").exists()
    as_json = graft("run", "flow.toml", "--order", "7", "--dry-run", "--json")
    nodes = [json.loads(line) for line in as_json.out.splitlines()]
    assert [(node["path"], node["mapped"], node["finally"], node["lane"]) for node in nodes] == [
        ("fetch", False, False, 1),
        ("pack", True, False, 2),
        ("tidy", False, True, 3),
    ]


def test_dry_run_shows_parallel_nodes(graft: Graft) -> None:
    shown = graft("run", str(ROOT / "examples/release/flow.toml"), "--dry-run", "--json").out
    lane_by_path = {
        node["path"]: node["lane"] for node in map(json.loads, shown.splitlines()) if node["type"] == "node"
    }
    lanes = {"version": 1, "check": 1, "check/compile": 1, "check/unit": 1, "build": 2, "publish": 3}
    lanes |= {"publish/upload": 1, "publish/smoke_test": 2, "announce": 4, "rollback": 4, "clean_up": 5}
    assert lane_by_path == lanes
    as_text = graft("run", str(ROOT / "examples/release/flow.toml"), "--dry-run").out
    assert "  after a failure of publish\n" in as_text


CHAIN = """
    graft = 1
    name = "chain"
    [params.n]
    type = "int"
    default = 1
    [nodes.a]
    run = "echo a >> ran; echo $N"
    env = { N = "${ params.n }" }
    [nodes.b]
    run = "echo b >> ran; echo \\"$A\\" b"
    env = { A = "${ a.out }" }
    [nodes.c]
    run = "echo c >> ran; echo \\"$B\\" c"
    env = { B = "${ b.out }" }
    [outputs]
    text = "${ c.out }"
"""


def ran(directory: Path) -> str:
    text = "".join((directory / "ran").read_text().split())
    (directory / "ran").unlink()
    return text


def test_from_and_only_reuse_earlier_results(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", CHAIN)
    early = graft("run", "flow.toml", "--from", "b")
    assert early.code == 2
    assert "there is no data directory" in early.err
    whole = graft("run", "flow.toml")
    assert ran(tmp_path) == "abc"
    later = graft("run", "flow.toml", "--from", "b")
    assert (later.code, later.out) == (0, whole.out)
    assert ran(tmp_path) == "bc"
    alone = graft("run", "flow.toml", "--only", "b")
    assert alone.code == 0
    assert json.loads(alone.out) == {"b": "1 b"}
    assert ran(tmp_path) == "b"
    other = graft("run", "flow.toml", "--n", "2", "--from", "b")
    assert other.code == 2
    assert other.err.startswith("error: no earlier run of chain with these parameters has results for a\n")
    wrong = graft("run", "flow.toml", "--only", "bb")
    assert wrong.err == "error: the flow chain has no node bb\n  did you mean b?\n"
    planned = graft("run", "flow.toml", "--only", "b", "--dry-run")
    assert steady(planned.out) == golden("""
        chain would run (nodes with the same number run in parallel):
          n = 1
          1  a  run  echo a >> ran; echo $N  taken from chain-<id>
          2  b  run  echo b >> ran; echo "$A" b  after a
          3  c  run  echo c >> ran; echo "$B" c  left out
    """)


def test_long_line_counts_once_in_failure_report(graft: Graft, write: Any) -> None:
    write("flow.toml", '[nodes.a]\nrun = \'seq 50000 | tr "\\n" ,; echo; echo "no space" >&2; exit 3\'\n')
    lines = [line for line in graft("run", "flow.toml").err.splitlines() if "│" in line]
    assert lines[0].startswith("    │ 1,2,3,")
    assert lines[1:] == ["    │ no space"]


def test_command_exits_when_steps_are_parked(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "parked"
        [nodes.a]
        run = "test -e ok"
        retry = { attempts = 2, initial = "1ms", then = "pause" }
        """,
    )
    result = graft("run", "flow.toml", "--id", "mine")
    assert result.code == 3
    assert steady(result.err[result.err.index("◌ parked") :]) == golden("""
        ◌ parked waiting  mine
          a  gave up after 2 attempts: exit.1
            exit.1: the command exited with 1

          graft show mine    show what it is waiting for
          graft retry mine   retry the parked steps
          graft resume mine  keep waiting
    """)
    write("ok", "")
    planned = graft("retry", "mine", "--plan")
    assert without_digest(planned.err) == "retry mine (parked): resets the attempts of a\n"
    assert graft("retry", "mine").code == 0


def test_one_of_several_parked_steps_is_retried_or_cancelled(graft: Graft, write: Any) -> None:
    parked = "run = 'test -e ok'\nretry = { attempts = 1, then = 'pause' }\n"
    write("flow.toml", f"[nodes.a]\n{parked}[nodes.b]\n{parked}[nodes.c]\nvalue = 1\n")
    assert graft("run", "flow.toml", "--id", "mine").code == 3
    assert "retry it with `graft retry mine/a`" in graft("explain", "mine", "a").out
    write("ok", "")
    assert without_digest(graft("retry", "mine/a", "--plan").err) == "retry mine (flow): resets the attempts of a\n"
    assert graft("retry", "mine/c").err.startswith("error: c of run mine is not waiting for a retry\n")
    assert graft("retry", "mine/a", "--failed").code == 2
    assert graft("retry", "mine/a").code == 3, "b waits on"
    assert graft("cancel", "mine/b").err == "cancelled b of run mine\n", "and that was all"


def test_no_wait_exits_on_pending_timer(graft: Graft, write: Any, downtime: Any) -> None:
    write("flow.toml", 'graft = 1\nname = "nap"\n[nodes.a]\nsleep = "1h"\n')
    result = graft("run", "flow.toml", "--no-wait", "--id", "mine")
    assert result.code == 3
    assert "graft resume mine  keep waiting" in result.err
    assert "graft retry" not in result.err, "nothing gave up"
    downtime(3600)
    assert graft("resume", "mine").code == 0


@pytest.mark.parametrize(
    ("step", "path"),
    [
        ("[nodes.m.nodes.w]\nrun = 'sleep 300'\ntotal_timeout = '50ms'", "m[b]/w"),
        ("timeout = '50ms'\n[nodes.m.nodes.w]\nrun = 'sleep 300'", "m[b]"),
        ("[nodes.m.nodes.w]\nwait = 'signal'\ntimeout = '50ms'", "m[b]/w"),
    ],
)
def test_timeout_errors_identify_step(graft: Graft, write: Any, step: str, path: str) -> None:
    write(
        "flow.toml",
        f"""
[nodes.m]
for_each = {{ b = 1 }}
{step}
[finally.tell]
run = 'echo "$STEP" > told'
env = {{ STEP = "${{ default(m.errors['b'].node, '') }}" }}
[on.failure]
run = 'echo "$STEP" > called'
env = {{ STEP = "${{ run.error.cause[0].node }}" }}
""",
    )
    result = graft("run", "flow.toml", "--id", "r")
    assert f"\n{path}  timeout: " in result.err
    assert [Path(name).read_text() for name in ("told", "called")] == [f"{path}\n"] * 2


def test_run_timeout_exits_with_code_5(graft: Graft, write: Any) -> None:
    write("flow.toml", 'graft = 1\nname = "late"\ntimeout = "200ms"\n[nodes.a]\nrun = "sleep 300"\n')
    result = graft("run", "flow.toml")
    assert result.code == 5
    assert "✗ late timed out" in result.err


@pytest.mark.parametrize("run_id", ["last", "-", "", "a/b", "a b", "-a", "x" * 201, "a\n"])
def test_invalid_run_ids_are_rejected(graft: Graft, shop: Path, run_id: str) -> None:
    result = graft("run", "flow.toml", "--order", "7", f"--id={run_id}")
    assert result.code == 2
    assert result.err.startswith("error: --id ")
    assert not (shop / ".graft").exists()


def test_user_prints_go_to_step_log(graft: Graft, write: Any) -> None:
    write("flow.toml", 'graft = 1\nname = "loud"\n[nodes.a]\npython = "loud:step"\n[outputs]\nx = "${ a.out }"\n')
    write("loud.py", 'print("imported")\ndef step() -> int:\n    print("called")\n    return 1\n')
    result = graft("run", "flow.toml")
    assert (result.code, json.loads(result.out)) == (0, {"x": 1})
    assert graft("logs", "last", "a").out == "imported\ncalled\n"


@pytest.mark.parametrize(
    ("argument", "message"),
    [
        ("gone.toml", "error: there is no file gone.toml\n  found flow.toml\n"),
        ("flwo.toml", "error: there is no file flwo.toml\n  did you mean flow.toml?\n"),
        ("a.flowtest.toml", "error: a.flowtest.toml is a test file, not a flow\n  run it with `graft test`\n"),
        ("gone.py", "error: there is no file gone.py\n"),
        ("gone.flows:main", "error: gone.flows: no module named `gone` (required by `gone.flows:main`)\n"),
        ("empty", "error: empty is a directory without a flow.toml\n  create a flow with `graft new NAME`\n"),
    ],
)
def test_missing_flow_errors(graft: Graft, shop: Path, argument: str, message: str) -> None:
    (shop / "empty").mkdir()
    result = graft("run", argument)
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith(message)


def test_a_flow_in_a_directory(graft: Graft, write: Any) -> None:
    write("sub/flow.toml", 'graft = 1\nname = "sub"\n[nodes.a]\nvalue = 1\n[outputs]\nx = "${ a.out }"\n')
    assert json.loads(graft("run", "sub").out) == {"x": 1}


FILES = """
    graft = 1
    name = "files"

    [params.dir]
    type = "string"

    [params.url]
    type = "string"
    default = "-"

    [nodes.made]
    run = "printf hello > out.txt"
    cwd = "${ params.dir }"
    output = "file"
    output_path = "${ params.dir }/out.txt"

    [nodes.items]
    for_each = ["a", "b"]
    exec = ["sh", "-c", "pwd"]
    cwd = "${ params.dir }/${ item }"

    [nodes.got]
    when = "params.url != '-'"
    http = { url = "${ params.url }" }
    output = "file"
    output_path = "${ params.dir }/got.bin"

    [outputs]
    made = "${ made.out }"
    where = "${ items.out }"
    got = "${ default(got.out, null) }"
"""


def test_computed_paths_and_downloads(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", FILES)
    write("sub/a/x", "")
    write("sub/b/x", "")
    assert graft("check", "flow.toml").code == 0
    body = tmp_path / "body"
    body.write_bytes(b"data" * 100)
    handler = partial(SimpleHTTPRequestHandler, directory=str(tmp_path))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        Thread(target=server.serve_forever).start()
        result = graft("run", "flow.toml", "--dir", "sub", "--url", f"http://127.0.0.1:{server.server_port}/body")
        server.shutdown()
    assert result.code == 0, result.err
    out = json.loads(result.out)
    assert (out["made"]["path"], out["made"]["size"]) == ("sub/out.txt", 5)
    assert out["where"] == [str(tmp_path / "sub/a"), str(tmp_path / "sub/b")]
    assert (out["got"]["path"], out["got"]["size"]) == ("sub/got.bin", 400)
    assert (tmp_path / "sub/got.bin").read_bytes() == body.read_bytes()
    result = graft("run", "flow.toml", "--dir", "..")
    assert result.code == 1
    assert "`cwd` is outside the flow's directory: .." in result.err
    assert not (tmp_path.parent / "out.txt").exists()


@pytest.mark.parametrize(
    ("path", "code"),
    [("${ secrets.T }/x", "GR"), ("${ nothing.out }", "GR"), ("${ params.d }", "GR304"), ("${ ", "GR"), ("", "GR012")],
)
@pytest.mark.parametrize("key", ["cwd", "output_path"])
def test_paths_are_checked(graft: Graft, write: Any, key: str, path: str, code: str) -> None:
    more = 'output = "file"' if key == "output_path" else ""
    write(
        "flow.toml",
        f"""
        graft = 1
        name = "x"
        [secrets]
        T = {{ env = "T" }}
        [params.d]
        type = "list[string]"
        [nodes.a]
        run = "true"
        {key} = "{path}"
        {more}
        """,
    )
    result = graft("check", "flow.toml")
    assert result.code == 2
    assert code in result.err + result.out


def test_custom_shell(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "shells"
        [defaults.run]
        shell = ["sh", "-c"]
        [nodes.lax]
        run = "false; echo on"
        [nodes.snake]
        run = "print(6 * 7)"
        shell = ["python3", "-c"]
        output = "json"
        [outputs]
        found = "${ [lax.out, snake.out] }"
        """,
    )
    result = graft("run", "flow.toml")
    assert (result.code, json.loads(result.out)) == (0, {"found": ["on", 42]})


def test_multiline_script_stops_at_first_error(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "strict"
        [nodes.a]
        run = '''
        false
        echo on
        '''
        """,
    )
    result = graft("run", "flow.toml")
    assert result.code == 1
    assert "exit.1" in result.err


@pytest.mark.parametrize("shell", ["[]", '"bash"', "[1]", '[""]', '["${ params.x }"]'])
def test_invalid_shell_is_rejected(graft: Graft, write: Any, shell: str) -> None:
    write("flow.toml", f'graft = 1\nname = "x"\n[nodes.a]\nrun = "true"\nshell = {shell}\n')
    assert graft("check", "flow.toml").code == 2


EPHEMERAL = """
    graft = 1
    name = "short"
    [nodes.shell]
    run = "echo said >&2; exit 3"
    [nodes.late]
    run = "echo begun; sleep 300"
    timeout = "100ms"
    [nodes.many]
    for_each = [1, 2]
    exec = ["sh", "-c", "echo item; exit 4"]
    [nodes.parked]
    run = "exit 5"
    retry = { attempts = 1, then = "pause" }
    [finally.tidy]
    run = "echo broken; exit 6"
"""


@pytest.mark.parametrize("only", ["shell", "late", "many", "parked"])
@pytest.mark.parametrize("json_lines", [False, True])
def test_ephemeral_run_reports_failures(graft: Graft, write: Any, tmp_path: Path, only: str, json_lines: bool) -> None:
    nodes = EPHEMERAL.split("    [nodes.")
    selected = [node for node in nodes if node.startswith(f"{only}]")]
    write("flow.toml", nodes[0] + "    [nodes." + selected[0].split("    [finally")[0])
    result = graft("run", "flow.toml", "--ephemeral", *(["--json"] if json_lines else []))
    assert result.code == (3 if only == "parked" else 1)
    assert "internal error" not in result.err
    if only == "shell":
        assert "said" in (result.out if json_lines else result.err)
    assert not (tmp_path / ".graft").exists()


def test_command_exits_when_finally_of_failed_run_is_parked(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "parked"
        [nodes.a]
        run = "exit 1"
        [finally.tidy]
        run = "test -e ok"
        retry = { attempts = 1, then = "pause" }
        """,
    )
    assert graft("run", "flow.toml", "--id", "mine").code == 3
    write("ok", "")
    assert graft("retry", "mine").code == 1
    _, *steps = map(json.loads, graft("show", "mine", "--json").out.splitlines())
    assert [step["status"] for step in steps] == ["failed", "succeeded"]


def test_repeated_from_option_is_rejected(graft: Graft, write: Any) -> None:
    write("flow.toml", 'graft = 1\nname = "two"\n[nodes.a]\nvalue = 1\n[nodes.b]\nvalue = 2\n')
    assert graft("run", "flow.toml", "--id", "mine").code == 0
    refused = graft("retry", "mine", "--from", "a", "--from", "b")
    assert (refused.code, refused.err.splitlines()[0]) == (2, "error: --from takes one value, not 2: a, b")


def test_unreachable_server_error_mentions_environment_variable(
    graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch, closed_port: str
) -> None:
    monkeypatch.setattr("graft.use_cases.connections.location.RETRY_SECONDS", 0.0)
    write("flow.toml", 'graft = 1\nname = "far"\n[nodes.a]\nvalue = 1\n')
    monkeypatch.setenv("GRAFT_SERVER", closed_port)
    refused = graft("run", "flow.toml")
    assert refused.code == 6
    assert "`unset GRAFT_SERVER`" in refused.err


def test_quiet_has_a_long_form(graft: Graft, write: Any) -> None:
    write("flow.toml", "nodes.first.value = 1")
    result = graft("run", "--quiet", "flow.toml")
    assert result.code == 0
    assert "first" not in result.err
    assert "first" in graft("run", "flow.toml").err


@pytest.mark.parametrize(("default", "flag", "value"), [("false", "--quiet", True), ("''", "--quiet=very", "very")])
def test_a_param_named_quiet_keeps_its_flag(graft: Graft, write: Any, default: str, flag: str, value: Any) -> None:
    write("flow.toml", f"params.quiet.default = {default}\nnodes.first.value = 1\noutputs.got = '${{ params.quiet }}'")
    loud = graft("run", "flow.toml", flag)
    quiet = graft("run", "flow.toml", flag, "-q")
    assert json.loads(loud.out) == json.loads(quiet.out) == {"got": value}
    assert "first" in loud.err
    assert "first" not in quiet.err
    assert "  -q  " in graft("run", "flow.toml", "--help").out
