"""`graft replay` of async flows, which runs their functions in the command's process."""

import json

import pytest

from tests.apps.harness import Project
from tests.support.terminals import Terminal
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

TOKEN = "hunter2-hunter2"
SHOP = """
import logging
from pathlib import Path
from typing import Annotated
import graft

logging.basicConfig()
app = graft.App("shop")

@graft.task
def weigh(item: str) -> int:
    with open("effects", "a") as file:
        print("weigh", file=file)
    return 0

@graft.task
def ship(parcels: int) -> str:
    if parcels < 1:
        raise ValueError("nothing to ship")
    return "shipped"

@graft.flow
async def pack(item: str) -> int:
    grams = await weigh(item)
    return 10 // grams

@{decorator}
async def order(item: str, token: Annotated[str, graft.Param(secret=True)]) -> str:
    print("token", token)
    logging.warning("token %s", token)
    grams = await weigh(item)
    if item == "bug":
        ratio = 1 / grams
    if item == "nested":
        await pack(item)
    if item == "slow":
        await graft.signal("go")
    if item != "ok":
        await ship(grams)
    return item
"""
EXIT_CODES = {"ok": 0, "bug": 1, "nested": 1, "declined": 1, "slow": 3}


def edit(project, old="", new="", decorator="app.flow"):
    project.write("shop.py", SHOP.format(decorator=decorator).replace(old, new))


def start(project, flow, item):
    code, _, err = project.graft("run", flow, "--id", item, "--item", item, "--token", TOKEN)
    assert code == EXIT_CODES[item], err


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """A project with a run for each of `EXIT_CODES`, and no worker."""
    project = Project(tmp_path_factory.mktemp("shop"))
    try:
        edit(project)
        project.worker("shop:app")
        for item in EXIT_CODES:
            start(project, "order", item)
    finally:
        project.close()
    return project


def replay(project, *arguments, **variables):
    """Replay a run, and check that this neither runs a task nor shows the secret."""
    effects = project.read("effects")
    code, out, err = project.graft("replay", *arguments, **variables)
    assert project.read("effects") == effects
    assert TOKEN not in out + err
    return code, out, err


def case(*values, in_ci=False):
    return pytest.param(*values, marks=() if in_ci else pytest.mark.release)


@pytest.mark.parametrize(
    ("run", "old", "new", "code", "text"),
    [
        case("ok", "", "", 0, 'ok returns "ok"'),
        case("bug", "", "", 1, "ratio = 1 / grams"),
        case("bug", "1 / grams", "0", 0, "    parcels = 0", in_ci=True),
        case("bug", "weigh(item)\n    if", "weigh('tea')\n    if", 1, '`item` was "bug", and is now "tea"', in_ci=True),
        case("declined", "", "", 1, "ValueError: nothing to ship"),
        case("declined", "ship(grams)", "ship(grams + 1)", 0, "    parcels = 1", in_ci=True),
        case("nested", "", "", 1, "the sub-flow pack of nested raises", in_ci=True),
        case("nested", "10 // grams", "10", 0, "the sub-flow pack of nested returns 10"),
        case("slow", "", "", 0, "slow matches its history, and waits at shop.py:"),
        case("ok", "    return item", "    Path('effects').unlink()", 1, "cannot change a file"),
        case("ok", "    return item", "    raise ValueError(token)", 1, "ValueError: ***"),
        case("ok", "def order", "def other", 1, "this release has no flow `order`"),
    ],
)
def test_the_outcome_tells_whether_the_code_gets_past_the_failure(shop, run, old, new, code, text):
    edit(shop, old, new)
    actual, out, err = replay(shop, run, "--app", "shop:app")
    assert (actual, text in out + err) == (code, True), out + err


@pytest.mark.release
def test_a_step_selects_the_flow_around_it(shop):
    edit(shop)
    code, out, _ = replay(shop, "nested", "--app", "shop:app", "--step", "weigh", "--json")
    record = json.loads(out)
    assert (code, record["path"], record["outcome"]) == (1, "flow", "exception")


@pytest.mark.release
@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ((), "--app MODULE:APP"),
        (("--app", "shop:app", "--step", "wiegh"), "has no step wiegh"),
        (("--app", "shop:app", "--edit", "weigh=1"), "do not apply"),
    ],
)
def test_a_mistake_is_explained(shop, arguments, text):
    edit(shop)
    code, _, err = replay(shop, "bug", *arguments)
    assert (code > 0, text in err, "Traceback" in err) == (True, True, False), err


@pytest.mark.release
def test_a_function_has_no_deadline(shop):
    edit(shop, "    return item", "    __import__('time').sleep(0.5)\n    return item")
    assert replay(shop, "ok", "--app", "shop:app", GRAFT_FLOW_YIELD_SECONDS="0.1")[0] == 0


def test_the_debugger_stops_at_a_breakpoint_and_at_the_exception(shop):
    edit(shop, "    grams = await weigh(item)\n    if", "    breakpoint()\n    grams = await weigh(item)\n    if")
    with Terminal("replay", "bug", "--app", "shop:app", "--pdb", cwd=shop.directory) as terminal:
        terminal.see("(Pdb)")
        assert "secret params are readable" in terminal.text
        assert TOKEN not in terminal.text
        terminal.press("p token, open('dump', 'w').close()\nnext\nnext\np grams + 6000 * 7\ncontinue\n")
        terminal.see(TOKEN)
        terminal.see("42000")
        terminal.see("ZeroDivisionError")
        terminal.press("p item * 2\ncontinue\n")
        terminal.see("bugbug")
        assert terminal.end() == 1


@pytest.mark.release
@pytest.mark.parametrize("keys", ["quit\n", "\x03"])
def test_leaving_the_debugger_ends_the_replay(shop, keys):
    edit(shop, "    return item", "    breakpoint()")
    with Terminal("replay", "ok", "--app", "shop:app", cwd=shop.directory) as terminal:
        terminal.see("(Pdb)")
        terminal.press(keys)
        assert terminal.end() == 130, terminal.text
        assert "Traceback" not in terminal.text


def test_a_local_run_is_replayed_with_the_code_on_disk(project):
    edit(project, decorator="graft.flow")
    start(project, "shop.py:order", "bug")
    edit(project, "1 / grams", "0", decorator="graft.flow")
    code, out, err = replay(project, "bug", "--json")
    assert (code, [call["arguments"] for call in json.loads(out)["value"]]) == (0, [{"parcels": 0}]), err
    assert "token ***" in err


@pytest.mark.release
def test_the_run_of_a_script_gets_its_edits_from_the_named_flow(project):
    main = f"if __name__ == '__main__':\n    graft.run(order, dict(item='bug', token={TOKEN!r}), id='bug')\n"
    script = SHOP.format(decorator="graft.flow") + main
    project.write("shop.py", script)
    project.python("""
        import contextlib, graft, runpy
        with contextlib.suppress(graft.RunFailed):
            runpy.run_path("shop.py", run_name="__main__")
    """)
    project.write("shop.py", script.replace("1 / grams", "0"))
    code, _, err = replay(project, "bug")
    assert (code, "--flow FILE:NAME" in err) == (1, True)
    assert replay(project, "bug", "--flow", "shop.py:order")[0] == 0


@pytest.mark.release
def test_a_deployed_flow_is_replayed_from_a_server_which_audits_it(project):
    plain = SHOP.format(decorator="graft.flow").replace("secret=True", "").replace('"effects"', '"/dev/null"')
    project.write("shop.py", plain)
    options = ("--plaintext", "--data", ".graft", "--name", "a", "--founder", "a", "--listen", "127.0.0.1:0")
    project.start("serve", *options)
    until_sync((project.data / "socket").exists)
    server = ("--server", f"unix:{project.data}/socket")
    assert project.graft("deploy", "shop.py:order", *server)[0] == 0
    assert project.graft("run", "order", "--id", "bug", "--item", "bug", "--token", "none", *server)[0] == 1
    project.write("shop.py", plain.replace("1 / grams", "0"))
    code, out, err = replay(project, "bug", *server)
    assert (code, "parcels = 0" in out) == (0, True), out + err
    entries = [json.loads(line) for line in project.graft("audit", "export", *server)[1].splitlines()]
    assert {entry["target"] for entry in entries if entry.get("method") == "Workflows/ReadTrial"} == {"bug"}


@pytest.mark.release
def test_the_replay_of_a_background_task_warns_that_it_tests_no_code(project):
    project.write("shop.py", "import graft\napp = graft.App('shop')\n@app.task\ndef mail() -> None:\n    1 / 0\n")
    project.worker("shop:app")
    assert project.graft("run", "mail", "--id", "mail-1")[0] == 1
    assert "tests no code" in project.graft("replay", "mail-1", "--app", "shop:app")[2]
