"""A map item keeps its idempotency key when a retry or an upgrade changes the list."""

import json
from pathlib import Path
from random import Random

import pytest

# Like a service, the command ignores a key that it has seen. It logs each effect with its key.
EFFECT = 'grep -qF "<$GRAFT_IDEMPOTENCY_KEY>" ledger || echo "%s $X <$GRAFT_IDEMPOTENCY_KEY>" >> ledger'
SHIP = f"""run = '{EFFECT % "ship"}', env.X = "${{ item }}" """
UNDOABLE = SHIP + f""", undo = {{ run = '{EFFECT % "return"}', env.X = "${{ item }}" }}"""
NESTED = f"""nodes.inner = {{ for_each = ["${{ item }}"], as = "part", {SHIP} }}"""
FLOW = """[nodes]
pick = { run = "cat items", output = "json" }
ship = { for_each = "${ pick.out }", %s }
verify = { needs = ["ship"], run = "test ! -e broken" }
"""
PLAIN = 'run = "true"'
NOTICE = "a changed record or a new one"


@pytest.fixture
def rerun(graft, write):
    def run_generations(keys, *generations, broken=()):
        write("flow.toml", FLOW % keys)
        write("ledger", "")
        for number, items in enumerate(generations):
            write("items", json.dumps(list(items)))
            if number in broken:
                Path("broken").touch()
            result = graft("retry", "r", "--from", "pick") if number else graft("run", "flow.toml", "--id", "r")
            Path("broken").unlink(missing_ok=True)
            assert result.code == (number in broken), result.err
        return result.err

    return run_generations


def effects(verb):
    return sorted(line.split()[1] for line in Path("ledger").read_text().splitlines() if line.startswith(verb))


@pytest.mark.parametrize("keys", [SHIP, UNDOABLE, NESTED], ids=["plain", "undoable", "nested"])
def test_each_item_takes_effect_once_however_the_list_changes(rerun, keys):
    rng = Random(keys.count("="))
    generations = ["ab", "cba", "d", *("".join(rng.sample("abcdef", rng.randint(1, 4))) for _ in range(2))]
    assert NOTICE not in rerun(keys, *generations)
    assert effects("ship") == sorted(set("".join(generations)))


def test_equal_items_keep_one_key_each(rerun):
    rerun(SHIP, "aa", "baaa")
    assert effects("ship") == ["a", "a", "a", "b"]


def test_an_undone_item_gets_new_keys_wherever_it_moves(rerun):
    rerun(UNDOABLE, "a", "ba", "ab", broken=(0, 1))
    assert effects("ship") == ["a", "a", "a", "b", "b"]
    assert effects("return") == ["a", "a", "b"]


def test_a_moved_item_is_undone_once(rerun):
    rerun(UNDOABLE, "ab", "cb", "b", "ab", broken=(2,))
    assert effects("return") == ["a", "b", "c"]
    assert effects("ship") == ["a", "a", "b", "b", "c"]


def test_an_item_that_was_undone_at_its_old_position_gets_a_new_key(graft, rerun):
    keys = UNDOABLE.replace("run = 'grep", "max_parallel = 1, run = 'test $X = b -a -e broken && exit 1; grep", 1)
    rerun(keys, "a", "ba", broken=(1,))
    assert graft("retry", "r").code == 0
    assert (effects("ship"), effects("return")) == (["a", "a", "b"], ["a"])


BY_NAME = SHIP.replace("item", "item.name")


def records(names, **fields):
    return [{"name": name, **fields} for name in names]


def retry_with(graft, write, items):
    write("items", json.dumps(items))
    return graft("retry", "r", "--from", "pick")


@pytest.mark.parametrize("padding", [0, pytest.param(600_000, id="spilled", marks=pytest.mark.release)])
def test_a_changed_record_keeps_the_key_of_its_id_wherever_it_moves(rerun, padding):
    generations = [
        [{"id": id, "at": at, "padding": "x" * padding} for id in ids] for at, ids in enumerate(["ab", "cba"])
    ]
    assert NOTICE not in rerun(SHIP.replace("item", "item.id"), *generations)
    assert effects("ship") == ["a", "b", "c"]


def test_changed_records_that_share_an_id_keep_their_keys_with_a_notice(graft, rerun):
    assert NOTICE in rerun(BY_NAME, records("ab", id=7, at=1), records("ab", id=7, at=2))
    assert effects("ship") == ["a", "b"]
    assert "position 0 " in graft("inbox", "--json").out
    assert graft("dismiss", "r").code == 0
    assert NOTICE not in graft("inbox", "--json").out


@pytest.mark.parametrize(("choice", "shipped"), [("new", "abcd"), ("old", "abd")])
def test_a_map_waits_for_a_choice_before_another_record_gets_a_used_key(graft, write, rerun, choice, shipped):
    rerun(BY_NAME, records("ab"))
    result = retry_with(graft, write, records("cbd"))
    assert result.code == 3
    assert "without `each_key`, ship[0] may be changed or new" in result.err
    assert "graft choose-keys new r" in result.err
    assert "graft choose-keys old r" in graft("inbox").out
    assert "choose-keys" in json.loads(graft("runs", "--json").out)["waiting"]

    # Neither a resume nor the choice for all restored runs answers the question.
    assert "no run needs a choice" in graft("choose-keys", "old", "--all").err
    assert graft("resume", "r").code == 3
    assert effects("ship") == ["a", "b"]

    assert graft("choose-keys", choice, "r").code == 0
    assert graft("resume", "r").code == 0
    assert effects("ship") == list(shipped)
    assert retry_with(graft, write, records("cbd")).code == 0
    assert effects("ship") == list(shipped)


def test_each_map_of_a_run_gets_its_own_choice(graft, write):
    bill = BY_NAME.replace('"ship ', '"bill ')
    write("flow.toml", FLOW % BY_NAME + f'bill = {{ for_each = "${{ pick.out }}", {bill} }}')
    write("ledger", "")
    write("items", json.dumps(records("a")))
    graft("run", "flow.toml", "--id", "r")
    result = retry_with(graft, write, records("b"))
    for _ in range(2):
        assert result.code == 3
        graft("choose-keys", "new" if "ship[0] may" in result.err else "old", "r")
        result = graft("resume", "r")
    assert (result.code, effects("ship"), effects("bill")) == (0, ["a", "b"], ["a"])


def test_a_record_may_take_the_key_of_an_item_that_never_started(graft, write, rerun):
    keys = BY_NAME.replace("run = 'grep", "max_parallel = 1, run = 'test -e broken && exit 1; grep", 1)
    rerun(keys, records("ab"), records("ac"), broken=(0,))
    assert effects("ship") == ["a", "c"]


@pytest.mark.parametrize(
    ("keys", "ids"),
    [
        (PLAIN, "cab"),
        (PLAIN, "b"),
        (PLAIN + ', each_key = "${ item.id }"', "ca"),
        (PLAIN + ', effect = "pure"', "ca"),
        ('value = "${ item }"', "ca"),
    ],
)
def test_a_harmless_change_of_records_is_not_reported(rerun, keys, ids):
    assert NOTICE not in rerun(keys, [{"id": id} for id in "ab"], [{"id": id} for id in ids])


def test_an_upgrade_keeps_the_keys_too(graft, write):
    flow = f'[nodes]\nship = {{ for_each = ["a"], {SHIP} }}'
    write("ledger", "")
    graft("run", str(write("flow.toml", flow)), "--id", "r")
    assert graft("upgrade", "r", "--to", str(write("flow.toml", flow.replace('["a"]', '["b", "a"]')))).code == 0
    assert effects("ship") == ["a", "b"]


def test_an_older_run_keeps_the_keys_of_its_positions(rerun, monkeypatch):
    monkeypatch.setattr("graft.engine.records.Meta.is_strict", lambda meta, run: False)
    assert "follow positions" in rerun(SHIP, "a", "ba")
    assert effects("ship") == ["a", "a"]
