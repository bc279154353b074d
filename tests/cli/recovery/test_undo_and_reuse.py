"""An undone result is never reused, and a run undoes only its own work."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from graft.api.starts import Start
from graft.member.embedded.engine import open_embedded
from graft_dsl import compile_text

BOOK = """run = "echo book >> log; echo seat", undo = { run = "test ! -e stuck; echo undo >> log" }"""
PAY = 'pay = { needs = ["book"], run = "test -e card" }\n'
SHAPES = {
    "task": BOOK,
    "map": f"for_each = [1], {BOOK}",
    "group": f"nodes.inner = {{ {BOOK} }}",
    "sub-flow": 'flow = "sub.toml"',
    "sub-flow with undo": 'flow = "sub.toml", undo = { run = "echo undo >> log" }',
}


@pytest.fixture
def trip(write):
    def write_trip(book=BOOK, rest=PAY):
        write("sub.toml", f"nodes.inner = {{ {BOOK} }}")
        write("flow.toml", f"[nodes]\nbook = {{ {book} }}\n{rest}")

    return write_trip


@pytest.fixture
def run(graft):
    def run_trip(*options, pays):
        Path("card").touch()
        if not pays:
            Path("card").unlink()
        return graft("run", "flow.toml", *options)

    return run_trip


def log():
    return Path("log").read_text().split()


@pytest.mark.parametrize("shape", SHAPES)
def test_from_option_reruns_undone_steps_and_only_option_rejects_them(trip, run, shape):
    trip(SHAPES[shape])
    run("--id", "a", pays=False)
    refused = run("--only", "pay", "--accept-changed", pays=True)
    assert (refused.code, "book was undone in run a" in refused.err) == (2, True)
    assert run("--from", "pay", pays=True).code == 0
    assert run("--only", "pay", pays=True).code == 0
    assert log() == ["book", "undo", "book"]


@pytest.mark.parametrize("shape", SHAPES)
def test_a_run_does_not_undo_reused_results(graft, trip, run, shape):
    trip(SHAPES[shape])
    run(pays=True)
    assert run("--only", "pay", pays=False).code == 1
    assert run("--from", "pay", "--id", "b", pays=False).code == 1
    assert graft("retry", "b").code == 1
    assert log() == ["book"]


def test_undone_items_run_again_and_reused_items_are_not_undone(graft, trip, run):
    trip(f'for_each = ["x", "y"], each_key = "${{ item }}", {BOOK}')
    run(pays=False)
    assert run("--from", "book[x]", pays=True).code == 0
    assert log()[4:] == ["book", "book"]
    assert run("--from", "book[x]", "--id", "c", pays=False).code == 1
    assert log()[6:] == ["book", "undo"]
    Path("card").touch()
    assert graft("retry", "c", "--from", "book").code == 0
    assert log()[8:] == ["book", "book"]


@pytest.mark.parametrize("books_again", [False, True])
def test_a_copy_is_invalid_once_its_original_is_undone(graft, trip, run, books_again):
    trip()
    run("--id", "a", pays=True)
    run("--from", "pay", "--id", "b", pays=False)
    graft("retry", "a", "--from", "pay")
    Path("card").touch()
    if books_again:
        graft("retry", "a")
    retry = graft("retry", "b")
    trip(rest=PAY.replace("-e", "-f"))
    for result in (retry, run("--from", "pay", pays=True), graft("upgrade", "b", "--to", "flow.toml")):
        assert result.code != 0
        assert "book was undone in run a" in result.err
    trip()
    assert graft("retry", "b", "--from", "book").code == 0


def test_undo_blocks_reuse_after_many_later_runs(graft, trip, run):
    async def add_runs():
        async with open_embedded(Path(".graft")) as engine, trio.open_nursery() as nursery:
            text = f'name = "{engine.run_view("a").name}"\nnodes.x.value = 1'
            plan = compile_text(text, filename="flow.toml").plan
            for number in range(1000):
                nursery.start_soon(engine.start_run, Start(plan, run_id=f"other-{number}"))

    trip()
    run("--id", "a", pays=True)
    run("--from", "pay", "--id", "b", pays=False)
    graft("retry", "a", "--from", "pay")
    trio.run(add_runs)
    assert "book was undone in run a" in graft("retry", "b").err


def test_undo_with_different_params_does_not_block_reuse(trip, run):
    trip(BOOK + ', env.WHO = "${ params.who }"', PAY + '[params.who]\ntype = "string"')
    run("--who", "ann", pays=True)
    run("--who", "bob", pays=False)
    assert run("--who", "ann", "--only", "pay", pays=True).code == 0


def test_an_unfinished_undo_blocks_reuse(graft, trip, run):
    trip()
    Path("stuck").touch()
    assert run("--id", "a", pays=False).code == 3
    assert run("--from", "pay", "--accept-changed", pays=True).code == 2
    graft("cancel", "a/book.undo")
    assert run("--from", "pay", pays=True).code == 2
    assert run("--from", "pay", "--accept-changed", pays=True).code == 0
    assert log() == ["book"]


@pytest.mark.parametrize(("effect", "code", "again"), [("idempotent", 0, ["book", "mail"]), ("once", 2, [])])
def test_results_derived_from_an_undone_one_are_not_reused(trip, run, effect, code, again):
    mail = f'mail = {{ needs = ["book"], run = "echo mail >> log", effect = "{effect}" }}\n'
    trip(rest=mail + PAY.replace("book", "mail"))
    run(pays=False)
    assert run("--only", "pay", pays=True).code == 2
    assert run("--from", "pay", pays=True).code == code
    assert log() == ["book", "mail", "undo", *again]


def test_an_upgrade_reports_that_undone_steps_run_again(graft, trip, run):
    trip()
    run("--id", "a", pays=False)
    trip(rest=PAY.replace("test -e card", "true"))
    assert "book (it was undone)" in graft("upgrade", "a", "--to", "flow.toml", "--keep", "book").err
    assert log() == ["book", "undo", "book"]


def test_the_cache_is_not_used_under_the_undo_of_a_sub_flow(graft, trip, run, write):
    trip(SHAPES["sub-flow with undo"])
    write("sub.toml", 'nodes.inner = { run = "echo book >> log", cache = { ttl = "1h", key = ["inputs"] } }')
    run(pays=False)
    graft("run", "sub.toml")
    run(pays=True)
    assert log() == ["book", "undo", "book", "book"]


@pytest.mark.parametrize(
    ("cwd", "undo", "stage", "warns"),
    [
        ("sub", 'run = "echo $STAGE; rm lock"', "test", False),
        ("${ item }", 'run = "echo $STAGE; rm lock", env.STAGE = "own"', "own", False),
        ("sub", 'run = "echo $STAGE; rm sub/lock", cwd = "."', "test", False),
        ("sub", 'run = "echo $STAGE; rm sub/lock"', "test", True),
        ("./sub/", 'run = "echo $STAGE; cd sub && rm lock"', "test", True),
        ("sub", 'exec = ["sh", "clean.sh"]', "test", True),
        ("${ item }", 'run = "echo $STAGE; rm $D/lock", env.D = "${ item }"', "test", True),
    ],
)
def test_an_undo_inherits_cwd_and_env(graft, trip, run, write, cwd, undo, stage, warns):
    write("lock", "")
    write("clean.sh", "echo $STAGE; rm sub/lock")
    Path("sub").mkdir()
    step = f'for_each = ["sub"], run = "touch lock", cwd = "{cwd}", env.STAGE = "test", undo = {{ {undo} }}'
    trip(step, PAY + '[defaults]\nenv.STAGE = "prod"')
    result = run("--id", "r", pays=False)
    assert (result.code, "GR220" in result.err) == (1, warns)
    assert (Path("lock").exists(), Path("sub/lock").exists()) == (True, False)
    assert stage in graft("logs", "r", "book.undo[0]").out


def test_undo_does_not_inherit_variable_reading_previous_iteration(trip, run):
    trip(
        """run = "echo x", returns = "string", env.LAST = "${ default(book.out, '') }", """
        """repeat = { until = "${ book.out == 'x' }", max = 2 }, undo.run = 'echo "${LAST-unset}" >> log'"""
    )
    run(pays=False)
    assert log() == ["unset"]


def test_the_undone_loser_of_a_race_is_left_out(trip, run):
    rest = 'first = { value = 1 }\ngo = { needs = ["book"], value = 1 }\n'
    rest += 'pay = { needs = ["first", "book"], join = "any_succeeded", run = "true", env.S = "${ go.status }" }'
    trip(f'needs = ["first"], {BOOK}', rest)
    assert run(pays=True).code == 0
    result = run("--from", "pay", pays=True)
    assert (result.code, "reusing the results of first, go " in result.err) == (0, True)
    assert log() == ["book", "undo"]
