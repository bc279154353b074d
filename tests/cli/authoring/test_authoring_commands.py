"""Authoring commands: `check`, `fmt`, `schema`, `graph`, `explain`, `new` and `completion`."""

from __future__ import annotations

import io
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from graft.cli.commands.setup.completion import SHELLS
from graft_dsl import TEMPLATES
from tests.support.commands import Graft
from tests.support.screens import golden

GOOD = """
    graft = 1
    name = "good"
    [params.n]
    type = "int"
    default = 1
    [nodes.a]
    run = "true"
    [nodes.b]
    needs = ["a"]
    value = "${ params.n }"
"""
BAD = """
    graft = 1
    name = "bad"
    [nodes.a]
    run = "true"
    needs = ["b"]
    [nodes.c]
    runn = "true"
"""


def test_check_accepts_valid_flow(graft: Graft, write: Any) -> None:
    write("good.toml", GOOD)
    result = graft("check", "good.toml")
    assert (result.code, result.out, result.err) == (0, "good.toml: ok, 2 nodes\n", "")
    assert graft("check", "good.toml", "--json").out == ""


def test_check_does_not_count_the_nodes_of_an_async_flow(graft: Graft, write: Any) -> None:
    write("nap.py", "import graft\n@graft.flow\nasync def nap():\n    await graft.sleep(1)\n")
    result = graft("check", "nap.py")
    assert (result.code, result.out) == (0, "nap.py: ok, async flow\n")


def test_check_reports_every_error_of_every_flow(graft: Graft, write: Any) -> None:
    write("good.toml", GOOD)
    write("bad.toml", BAD)
    result = graft("check", "bad.toml", "good.toml", "gone.toml")
    assert result.code == 2
    assert result.out == "good.toml: ok, 2 nodes\n"
    assert result.err.count("error[GR") >= 2
    assert "--> bad.toml:6:10" in result.err
    assert "`graft explain GR" in result.err
    assert "error: there is no file gone.toml\n" in result.err


@pytest.mark.parametrize(
    "command",
    ["check", "diff flow.toml", "export", "graph", "run --dry-run", "sim --seeds 1", "test", "upgrade r --to"],
)
def test_files_outside_project_require_allow_outside(graft: Graft, write: Any, command: str) -> None:
    write("../elsewhere/pick.toml", "[nodes.x]\nvalue = 1\n")
    write("flow.toml", '[nodes.a]\nflow = "../elsewhere/pick.toml"\n')
    write("flow.py", "from graft import flow\n\n@flow\ndef main():\n    flow('../elsewhere/pick.toml')()\n")
    write("flow.flowtest.toml", "[tests.all]\n")
    words = [*command.split(), "flow.py" if command == "export" else "flow.toml"]
    refused = graft(*words)
    assert refused.code == 2
    assert "error[GR404]: `../elsewhere/pick.toml` is outside the flow's project" in refused.err
    assert "or pass `--allow-outside`" in refused.err
    assert "GR404" not in graft(*words, "--allow-outside").err


def test_check_as_json(graft: Graft, write: Any) -> None:
    write("bad.toml", BAD)
    result = graft("check", "bad.toml", "gone.toml", "--json")
    assert (result.code, result.err) == (2, "")
    *problems, gone = [json.loads(line) for line in result.out.splitlines()]
    assert {problem["severity"] for problem in problems} == {"error"}
    assert {"code", "message", "file", "line", "column", "end_column", "wanted", "got", "suggestion"} <= problems[
        0
    ].keys()
    assert problems[0]["file"] == "bad.toml"
    assert gone["message"].startswith("there is no file gone.toml")


def test_check_without_python(graft: Graft, write: Any) -> None:
    write("py.toml", 'graft = 1\nname = "py"\n[nodes.a]\npython = "gone_module:f"\n')
    assert graft("check", "py.toml", "--no-python").code == 0
    result = graft("check", "py.toml")
    assert result.code == 2
    assert "gone_module" in result.err


def test_a_flow_that_does_not_compile_does_not_run(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("bad.toml", BAD)
    result = graft("run", "bad.toml", "--anything")
    assert (result.code, result.out) == (2, "")
    assert result.err == graft("check", "bad.toml").err.rstrip("\n") + "\n"
    assert not (tmp_path / ".graft").exists()


def test_diagnostics_in_colour(graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    write("bad.toml", BAD)
    monkeypatch.setenv("FORCE_COLOR", "1")
    assert "\x1b[1;31merror[GR" in graft("run", "bad.toml").err
    assert "\x1b[1;31merror[GR" in graft("check", "bad.toml").err


def test_non_utf8_flow_is_rejected(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "flow.toml").write_bytes(b"graft = 1\nname = '\xff'\n")
    assert graft("check", "flow.toml").code == 2
    result = graft("fmt", "flow.toml")
    assert (result.code, result.err) == (2, "error: flow.toml is not UTF-8: byte 18 is 0xff\n")


def test_fmt(graft: Graft, write: Any, tmp_path: Path) -> None:
    path = write("flow.toml", 'graft=1\nname="x" # why\n[nodes.a]\nrun="true"\n')
    path.chmod(0o640)
    before = path.read_text()
    checked = graft("fmt", "flow.toml", "--check")
    assert (checked.code, checked.err) == (1, "flow.toml would change\n")
    different = graft("fmt", "flow.toml", "--diff")
    assert different.code == 0
    assert "-graft=1\n" in different.out
    assert path.read_text() == before
    assert graft("fmt", "flow.toml").err == "flow.toml formatted\n"
    assert "# why" in path.read_text()
    assert path.stat().st_mode & 0o777 == 0o640
    again = graft("fmt", "flow.toml", "--check")
    assert (again.code, again.out, again.err) == (0, "", "")
    assert [entry.name for entry in tmp_path.iterdir()] == ["flow.toml"]


def test_fmt_syncs_the_new_text_before_it_replaces_the_source(
    graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write("flow.toml", "graft=1\n")
    synced = []

    def record(descriptor: int) -> None:
        status = os.fstat(descriptor)
        synced.append((status.st_ino, status.st_size, path.read_text()))

    monkeypatch.setattr("graft.use_cases.files.sync_file", record)
    assert graft("fmt", "flow.toml").code == 0
    assert synced == [(path.stat().st_ino, len("graft = 1\n"), "graft=1\n")]


def test_fmt_follows_a_link(graft: Graft, write: Any, tmp_path: Path) -> None:
    path = write("real/flow.toml", "graft=1\n")
    (tmp_path / "link.toml").symlink_to(path)
    assert graft("fmt", "link.toml").code == 0
    assert (tmp_path / "link.toml").is_symlink()
    assert path.read_text() == "graft = 1\n"


def test_fmt_skips_python_files(graft: Graft, write: Any) -> None:
    """Callers can pass a mixed list of TOML and Python flows."""
    path = write("flow.py", "from graft import flow\n@flow\ndef f( ): ...\n")
    toml = write("other.toml", "graft=1\n")
    before = path.read_text()
    for name in ("flow.py", "flow.py:f", "."):
        result = graft("fmt", name, "other.toml")
        assert result.code == 0, result.err
        assert "skipped flow.py: format Python files with `ruff format`\n" in result.err
    assert (path.read_text(), toml.read_text()) == (before, "graft = 1\n")


def test_fmt_reads_stdin(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("graft=1\n"))
    result = graft("fmt", "-")
    assert (result.code, result.out) == (0, "graft = 1\n")
    monkeypatch.setattr("sys.stdin", io.StringIO("graft=1\n"))
    assert graft("fmt", "--diff", "-").out.splitlines()[-2:] == ["-graft=1", "+graft = 1"]


def test_fmt_rejects_invalid_toml(graft: Graft, write: Any) -> None:
    path = write("flow.toml", "graft = \n")
    result = graft("fmt", "flow.toml")
    assert result.code == 2
    assert "flow.toml:1:" in result.err
    assert path.read_text() == "graft = \n"


def test_fmt_continues_after_invalid_file(graft: Graft, write: Any) -> None:
    write("a.toml", "graft = \n")
    good = write("b.toml", "graft=1\n")
    result = graft("fmt", "a.toml", "none.toml", "b.toml")
    assert result.code == 2
    assert "a.toml:1:" in result.err
    assert "there is no file none.toml" in result.err
    assert good.read_text() == "graft = 1\n"


@pytest.mark.skipif(os.geteuid() == 0, reason="root may write anywhere")
def test_fmt_reports_read_only_directory(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("sub/flow.toml", "graft=1\n")
    (tmp_path / "sub").chmod(0o555)
    result = graft("fmt", "sub/flow.toml")
    assert (result.code, result.err) == (2, "error: sub/flow.toml cannot be written: Permission denied\n")


@pytest.mark.parametrize("character", ["a", "ë"])
def test_maximum_length_file_name(graft: Graft, write: Any, tmp_path: Path, character: str) -> None:
    name = character * ((255 - len(".toml")) // len(character.encode())) + ".toml"
    write(name, "graft=1\nnodes.a.value=1\n")
    assert graft("fmt", name).code == 0
    assert (tmp_path / name).read_text().startswith("graft         = 1\n")
    assert graft("export", name, "-o", name).code == 0
    assert os.listdir(tmp_path) == [name]


def test_schema(graft: Graft, tmp_path: Path) -> None:
    result = graft("schema")
    assert result.code == 0
    assert json.loads(result.out)["properties"].keys() >= {"graft", "nodes", "params"}
    written = graft("schema", "-o", "s.json")
    assert (written.out, written.err) == (
        "",
        "wrote s.json; to use it, start a flow in that directory with `#:schema ./s.json`\n",
    )
    assert (tmp_path / "s.json").read_text() == result.out
    refused = graft("schema", "-o", "no/s.json")
    assert (refused.code, refused.err) == (2, "error: no/s.json cannot be written: No such file or directory\n")


@pytest.mark.parametrize(
    ("format_", "beginning"),
    [("text", "good"), ("mermaid", "flowchart"), ("dot", "digraph"), ("svg", "<svg"), ("json", "{")],
)
def test_graph(graft: Graft, write: Any, tmp_path: Path, format_: str, beginning: str) -> None:
    write("good.toml", GOOD)
    result = graft("graph", "good.toml", "--format", format_)
    assert result.code == 0
    assert result.out.lstrip().startswith(beginning)
    assert graft("graph", "good.toml").out.startswith("good")


def test_graph_infers_format_from_extension(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("good.toml", GOOD)
    assert graft("graph", "good.toml", "-o", "good.svg").err == "wrote good.svg\n"
    assert "<svg" in (tmp_path / "good.svg").read_text()


def test_graph_of_a_run(graft: Graft, write: Any, tmp_path: Path) -> None:
    flow = write("good.toml", GOOD.replace('run = "true"', 'run = "false"'))
    assert graft("run", "good.toml").code == 1
    flow.unlink()
    of_run = graft("graph", "--run", "last")
    assert of_run.code == 0
    assert "✗ a" in of_run.out
    assert graft("graph").err.startswith("error: expected FLOW or --run\n")


def test_explain_a_code(graft: Graft) -> None:
    result = graft("explain", "gr010")
    assert result.code == 0
    assert result.out.startswith("# GR010: unknown key\n")
    assert "GR010" in graft("explain").out
    wrong = graft("explain", "GR999")
    assert (wrong.code, wrong.err) == (2, "error: unknown error code GR999\n  `graft explain` lists them\n")


@pytest.mark.matrix
@pytest.mark.parametrize("template", [name for name in TEMPLATES if name != "app"])
def test_new_creates_runnable_flow(graft: Graft, tmp_path: Path, template: str) -> None:
    made = graft("new", "demo", "--template", template)
    assert made.code == 0
    main = f"demo/{TEMPLATES[template].main}"
    assert f"run it with `graft run {main}`\n" in made.err
    assert main.endswith(".py") or graft("fmt", "--check", main).code == 0
    assert graft("run", "demo").code == 0


@pytest.mark.parametrize("template", ["async", "saga", "nightly", "agent"])
def test_new_creates_passing_tests(graft: Graft, template: str) -> None:
    made = graft("new", "demo", "--template", template)
    assert made.err.endswith("test it with `graft test demo`\n")
    tested = graft("test", "demo")
    assert tested.code == 0, tested.out
    assert "not covered" not in tested.out


@pytest.mark.release
def test_app_template_passes_its_test(graft: Graft, tmp_path: Path) -> None:
    made = graft("new", "my-shop", "--template", "app")
    assert "serve it with `cd my-shop && hypercorn web:api`\n" in made.err
    command = [sys.executable, "-m", "pytest", "-q", "-W", "error"]
    tested = subprocess.run(command, cwd=tmp_path / "my-shop", capture_output=True, text=True)
    assert tested.returncode == 0, tested.stdout
    assert "1 passed" in tested.stdout


def test_saga_template_compensates_on_failure(graft: Graft, tmp_path: Path) -> None:
    assert graft("new", "demo", "--template", "saga").code == 0
    assert graft("run", "demo", "--city", "Atlantis").code == 1
    books = tmp_path / "demo" / "out"
    assert {book.name: len(list(book.iterdir())) for book in books.iterdir()} == {"reserved": 0, "charged": 0}


def test_nightly_template_retains_latest_archives(graft: Graft, tmp_path: Path) -> None:
    assert graft("new", "demo", "--template", "nightly").code == 0
    for day in (1, 2, 3):
        assert graft("run", "demo", "--day", f"2026-03-0{day}", "--keep", "2").code == 0
    assert {path.name for path in (tmp_path / "demo" / "out").iterdir()} == {"2026-03-02.tar.gz", "2026-03-03.tar.gz"}


def test_new_writes_and_references_schema(graft: Graft, tmp_path: Path) -> None:
    assert graft("new", "demo").code == 0
    first = (tmp_path / "demo" / "flow.toml").read_text().partition("\n")[0]
    assert (tmp_path / "demo" / first.removeprefix("#:schema ")).read_text() == graft("schema").out


def test_new_overwrites_nothing(graft: Graft, write: Any, tmp_path: Path) -> None:
    flow = write("demo/flow.toml", "mine")
    result = graft("new", "demo")
    assert result.code == 2
    assert result.err == "error: demo/flow.toml already exists\n  nothing was written; choose another name\n"
    assert flow.read_text() == "mine"
    assert [path.name for path in (tmp_path / "demo").iterdir()] == ["flow.toml"]


@pytest.mark.parametrize(
    ("args", "message"),
    [
        ([], "error: the new flow needs a name\n  graft new NAME; `graft new --list` lists templates\n"),
        (["9"], "error: '9' is not a valid name for a flow\n  a letter, then letters, digits, - and _\n"),
        (
            ["x", "--template", "y"],
            f"error: unknown template y\n  available: {', '.join(TEMPLATES)}\n",
        ),
    ],
)
def test_new_rejects_invalid_arguments(graft: Graft, args: list[str], message: str) -> None:
    result = graft("new", *args)
    assert (result.code, result.err) == (2, message)


def test_new_list(graft: Graft) -> None:
    assert [line.split()[0] for line in graft("new", "--list").out.splitlines()] == list(TEMPLATES)


@pytest.mark.parametrize("shell", SHELLS)
def test_completion_scripts(graft: Graft, shell: str, monkeypatch: pytest.MonkeyPatch) -> None:
    result = graft("completion", shell)
    assert result.code == 0
    assert "_GRAFT_COMPLETE" in result.out
    monkeypatch.setenv("SHELL", f"/usr/bin/{shell}")
    assert graft("completion").out == result.out
    monkeypatch.setenv("SHELL", "/bin/ksh")
    assert graft("completion").code == 2


def test_check_distinguishes_warnings_from_errors(graft: Graft, write: Any) -> None:
    write("flow.toml", "[nodes.a]\nvalue = 1\n[nodes.b]\nneeds = ['a', 'a']\nvalue = '${ a.oot }'\n")
    problems = [json.loads(line) for line in graft("check", "flow.toml", "--json").out.splitlines()]
    assert {problem["code"]: problem["severity"] for problem in problems} == {"GR208": "warning", "GR122": "error"}


@pytest.mark.parametrize(
    ("given", "meant"), [("flw.py", "flow.py"), ("flow", "flow.py"), ("order.toml", "orders.toml")]
)
def test_missing_flow_suggests_similar_name(graft: Graft, write: Any, given: str, meant: str) -> None:
    for name in ("flow.py", "orders.toml", "order.flowtest.toml"):
        write(name, "")
    result = graft("run", given)
    assert (result.code, result.err) == (2, f"error: there is no file {given}\n  did you mean {meant}?\n")


def test_completion_falls_back_to_files(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    """The bash script offers no file names by default when Click has no candidates."""
    for words in ("graft run fl", "graft check a.toml b", "graft run a.toml --params-file p", "graft test ex"):
        assert complete(graft, monkeypatch, words, kind="file") == [words.rpartition(" ")[2]]


def complete(graft: Graft, monkeypatch: pytest.MonkeyPatch, words: str, kind: str = "plain") -> list[str]:
    monkeypatch.setenv("_GRAFT_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", words)
    monkeypatch.setenv("COMP_CWORD", str(len(words.split(" ")) - 1))
    result = graft()
    assert (result.code, result.err) == (0, "")
    return [line.removeprefix(f"{kind},") for line in result.out.splitlines()]


def test_completion(graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    write(
        "good.toml",
        GOOD + '    [params.size]\n    type = "enum"\n    values = ["small", "large"]\n    default = "small"\n',
    )
    assert graft("run", "good.toml", "--id", "mine-1").code == 0
    assert complete(graft, monkeypatch, "graft res") == ["resume", "resolve", "resources", "restore"]
    assert complete(graft, monkeypatch, "graft run good.toml --si") == ["--size"]
    assert complete(graft, monkeypatch, "graft run good.toml --size s") == ["small"]
    assert complete(graft, monkeypatch, "graft show m") == ["mine-1"]
    assert complete(graft, monkeypatch, "graft run good.toml --from ") == ["a", "b"]
    assert complete(graft, monkeypatch, "graft show mine-1 ") == ["a", "b"]
    assert complete(graft, monkeypatch, "graft retry mine-1 --from b") == ["b"]
    assert complete(graft, monkeypatch, "graft logs none-1 ", kind="file") == [""]
    assert complete(graft, monkeypatch, "graft run bad.toml --js") == ["--json"]
    assert complete(graft, monkeypatch, "graft graph --format m") == ["mermaid"]
    assert complete(graft, monkeypatch, "graft new x --template n") == ["nightly"]


@pytest.mark.parametrize(
    ("shell", "word", "expected"), [("zsh", "4", "plain\nsmall\n_\n"), ("fish", "s", "plain,small\n")]
)
def test_zsh_and_fish_completion(
    graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch, shell: str, word: str, expected: str
) -> None:
    write("good.toml", GOOD + '    [params.size]\n    values = ["small", "large"]\n')
    monkeypatch.setenv("_GRAFT_COMPLETE", f"{shell}_complete")
    monkeypatch.setenv("COMP_WORDS", "graft run good.toml --size s")
    monkeypatch.setenv("COMP_CWORD", word)
    assert graft().out == expected


PARAMS = """
    graft = 1
    name = "shop"
    [params.order_id]
    type = "string"
    pattern = "^ord_[a-z0-9]+$"
    doc = "which order"
    [params.count]
    type = "int"
    default = 3
    min = 1
    [params.regions]
    type = "list[string]"
    default = ["ams", "fra"]
    [params.force]
    type = "bool"
    default = false
    [params.size]
    type = "enum"
    values = ["small", "large"]
    default = "small"
    [params.wait]
    type = "duration"
    default = "15m"
    [params.id]
    type = "string"
    default = "none"
    doc = "of the customer"
    [params.extra]
    type = "any"
    default = "x"
    [nodes.a]
    value = "${ params }"
    [outputs]
    all = "${ a.out }"
"""


def outputs(graft: Graft, *args: str) -> Any:
    result = graft("run", "flow.toml", "--ephemeral", *args)
    assert result.code == 0, result.err
    return json.loads(result.out)["all"]


def test_params_become_flags(graft: Graft, write: Any) -> None:
    write("flow.toml", PARAMS)
    base = {
        "order_id": "ord_1",
        "count": 3,
        "regions": ["ams", "fra"],
        "force": False,
        "size": "small",
        "wait": 900.0,
        "id": "none",
        "extra": "x",
    }
    assert outputs(graft, "--order-id", "ord_1") == base
    assert outputs(
        graft,
        *("--order_id=ord_1", "--count", "7", "--regions", "lon,par,nyc"),
        *("--force", "--size", "large", "--wait", "1h 30m", "--extra", '{"a": [1]}'),
    ) == base | {
        "count": 7,
        "regions": ["lon", "par", "nyc"],
        "force": True,
        "size": "large",
        "wait": 5400.0,
        "extra": {"a": [1]},
    }


def test_flags_override_params_file(graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    write("flow.toml", PARAMS)
    write("p.toml", 'order_id = "ord_2"\ncount = 9\nid = "customer"\n')
    values = outputs(graft, "--params-file", "p.toml", "--count", "8")
    assert (values["order_id"], values["count"], values["id"]) == ("ord_2", 8, "customer")
    monkeypatch.setattr("sys.stdin", io.StringIO('{"order_id": "ord_3", "extra": null}'))
    values = outputs(graft, "--params-file", "-")
    assert (values["order_id"], values["extra"]) == ("ord_3", None)


def test_help_lists_flow_params(graft: Graft, write: Any) -> None:
    write("flow.toml", PARAMS)
    result = graft("run", "flow.toml", "--help")
    assert result.code == 0
    about = result.out[result.out.index("Parameters of shop:") : result.out.index("\nNodes of shop")]
    assert about == golden("""
        Parameters of shop:
          --order-id STRING     which order [matches ^ord_[a-z0-9]+$; required]
          --count INT           [at least 1; default: 3]
          --regions STRING      [comma-separated or repeated; default: ams, fra]
          --force / --no-force  [default: false]
          --size small|large    [default: small]
          --wait DURATION       [default: 15m]
          --extra ANY           [default: x]
          id                    of the customer [only in --params-file: --id is an
                                option of graft run]
    """)


def test_invalid_params_are_reported_together(graft: Graft, write: Any) -> None:
    write("flow.toml", PARAMS)
    result = graft("run", "flow.toml", "--count", "many", "--size", "huge")
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith("error: the flow `shop` cannot start with these params:\n")
    for part in ("`order_id` is missing", "`count`: expected int", "`size`: "):
        assert part in result.err
    assert result.err.endswith("\n  `graft run flow.toml --help` lists them\n")


def test_unknown_flag_suggests_similar_name(graft: Graft, write: Any) -> None:
    write("flow.toml", PARAMS)
    result = graft("run", "flow.toml", "--ordre-id", "x")
    assert result.code == 2
    assert "--order-id" in result.err
    assert "see `graft run --help`" in result.err


def test_help_works_for_invalid_flow(graft: Graft, write: Any) -> None:
    write("bad.toml", BAD)
    result = graft("run", "bad.toml", "--help")
    assert result.code == 0
    assert "does not compile" in result.out
    assert "--params-file" in result.out
    missing = graft("run", "gone.toml", "--help")
    assert missing.code == 0
    assert "there is no file gone.toml" in missing.out


def test_run_without_a_flow(graft: Graft) -> None:
    result = graft("run")
    assert (result.code, result.err) == (2, "error: Missing argument 'FLOW'.\n  see `graft run --help`\n")


def test_a_secret_parameter_is_not_shown(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "hush"
        [params.token]
        type = "string"
        secret = true
        [nodes.a]
        value = 1
        """,
    )
    shown = [graft("run", "flow.toml", "--token", "hunter2", *more) for more in ((), ("--json",), ("--dry-run",))]
    shown += [graft("show"), graft("show", "--json"), graft("run", "flow.toml", "--help")]
    assert [result.code for result in shown] == [0] * 6
    assert not [result for result in shown if "hunter2" in result.out + result.err]


@pytest.mark.parametrize("shell", ["", "SHELL=/bin/bash\n"])
def test_imported_job_has_cron_semantics(graft: Graft, write: Any, tmp_path: Path, shell: str) -> None:
    """The job continues after a failed command, may read unset variables and runs in the home directory."""
    (home := tmp_path / "home").mkdir()
    write("crontab", f'{shell}HOME={home}\n0 3 * * * false; false | true && echo "$NOT_SET" > here; true\n')
    assert graft("import", "crontab", "crontab", "--strict").code == 0
    assert graft("run", "true.flow.toml").code == 0
    assert (home / "here").exists()


def test_a_crontab_may_begin_with_a_byte_order_mark(graft: Graft, write: Any) -> None:
    write("crontab", "\ufeff0 3 * * * true\n")
    assert graft("import", "crontab", "crontab").code == 0
    assert graft("check", "true.flow.toml").code == 0


@pytest.mark.parametrize(("message", "zone"), [(":Asia/Tokyo", '"Asia/Tokyo"'), ("JST-9", ""), (":/etc/localtime", "")])
def test_crontab_import_accepts_posix_tz_values(
    graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch, message: str, zone: str
) -> None:
    write("crontab", "0 3 * * * true\n")
    monkeypatch.setenv("TZ", message)
    assert graft("import", "crontab", "crontab").code == 0
    assert zone in Path("true.flow.toml").read_text()
    assert graft("check", "true.flow.toml").code == 0


def test_import_reports_read_and_write_errors(graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    write("crontab", "0 3 * * * true\n")
    for command in (("import", "crontab", "crontab", "--to", "crontab"), ("import", "crontab", "-", "--to", "flows")):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xff\n"), encoding="utf-8"))
        result = graft(*command)
        assert (result.code, result.out) == (2, "")
        assert result.err.startswith("error: ")
