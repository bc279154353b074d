"""Cache keys and cache hits, in process and in worker hosts."""

from __future__ import annotations

import math
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from graft.ids import KeyParts
from graft.plan import Cache, ForEach, Repeat, StateField
from graft.plan.actions import ExecAction, PythonAction, RunAction
from graft.storage.blobs import BlobDirectory
from graft.worker.assignment import CacheHit, Outcome
from graft.worker.cache.digests import FileDigests
from graft.worker.cache.keys import CacheKey
from graft.worker.files.access import AbandonFlag
from tests.support.attempts import Bench, const, everywhere, everywhere_in_ci

DAY_MS = 86_400_000
X = ("var", "x.out")
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 5) | st.sampled_from([0.0, 1.0, 2.5]) | st.text("1a", max_size=2),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text("ab", max_size=1), inner, max_size=2),
    max_leaves=4,
)


class Memory:
    """An in-memory result cache."""

    def __init__(self) -> None:
        self.stored: dict[KeyParts, CacheHit] = {}
        self.lookups: list[KeyParts] = []

    def recall(self, key: KeyParts, take: Callable[[CacheHit | None], None]) -> None:
        self.lookups.append(key)
        take(self.stored.get(key))

    async def do(self, bench: Bench, action: Any, cache: Cache | None = None, **node: Any) -> Outcome:
        assigned = bench.assign(action, cache=cache or Cache(DAY_MS), **node)
        outcome = await bench.start(replace(assigned, recall=self.recall)).wait()
        if outcome.cache_key and outcome.value is not None:
            self.stored[outcome.cache_key] = CacheHit(
                outcome.value, "taken from r0/step, 3h old", dependencies=outcome.dependencies
            )
        return outcome


@pytest.fixture
def memory() -> Memory:
    return Memory()


def ran(bench: Bench) -> int:
    """Return the number of executions, each of which appends a line to `ran`."""
    file = bench.base / "ran"
    return len(file.read_text().splitlines()) if file.exists() else 0


COUNTS = RunAction('echo >> ran; echo "$X"', env=("dict", (("const", "X"), X)))


async def test_step_that_updates_state_is_not_cached(bench: Bench, memory: Memory) -> None:
    action, fields = RunAction("""echo '{"n": 1}' > "$GRAFT_STATE" """), (StateField("n", "int", "add", "0"),)
    assigned = bench.assign(action, cache=Cache(DAY_MS))
    outcome = await bench.start(replace(assigned, recall=memory.recall, state=fields)).wait()
    assert (outcome.state, outcome.cache_key) == (b'{"n":1}', ())


@everywhere_in_ci
async def test_same_key_is_a_cache_hit(bench: Bench, memory: Memory) -> None:
    bench.values["x.out"] = 5
    first = await memory.do(bench, COUNTS)
    second = await memory.do(bench, COUNTS)
    assert (first.value, first.source, second.value, second.source) == (
        b'"5"',
        "",
        b'"5"',
        "taken from r0/step, 3h old",
    )
    assert (second.cache_key, ran(bench)) == ((), 1)
    bench.values["x.out"] = 6
    assert (await memory.do(bench, COUNTS)).value == b'"6"'
    assert ran(bench) == 2


@everywhere
async def test_isolated_function_has_a_stable_key(bench: Bench, memory: Memory) -> None:
    (bench.base / "steps.py").write_text("def add(a, b):\n    return a + b\n")
    action = PythonAction("steps:add", const({"a": 1, "b": 2}), "process")
    assert [(await memory.do(bench, action)).value for _ in range(2)] == [b"3", b"3"]
    assert len(memory.lookups) == 2
    assert len(memory.stored) == 1


async def test_a_result_whose_dependencies_were_not_observed_misses_once(bench: Bench, memory: Memory) -> None:
    (bench.base / "steps.py").write_text("def one():\n    return 1\n")
    action = PythonAction("steps:one", const({}))
    key = (await memory.do(bench, action)).cache_key
    memory.stored[key] = CacheHit(b"0", "taken from an earlier release")
    outcomes = [await memory.do(bench, action) for _ in range(2)]
    assert [(outcome.value, bool(outcome.source)) for outcome in outcomes] == [(b"1", False), (b"1", True)]


async def test_failures_and_skips_are_not_cached(bench: Bench, memory: Memory) -> None:
    assert (await memory.do(bench, RunAction("exit 1"))).status == "failed"
    assert (await memory.do(bench, RunAction("exit 9", skip_on=(9,)))).status == "skipped"
    assert memory.stored == {}


async def test_cached_result_of_the_wrong_type_is_recomputed(bench: Bench, memory: Memory) -> None:
    action = RunAction("echo >> ran; echo 1", output="json")
    await memory.do(bench, action)
    (key,) = memory.stored
    memory.stored[key] = CacheHit(b'"text"', "taken from r0/step")
    assert (await memory.do(bench, action, returns="int")).value == b"1"
    assert ran(bench) == 2


async def test_file_result_is_cached_while_the_file_is_stored(bench: Bench, memory: Memory, tmp_path: Path) -> None:
    action = RunAction("echo >> ran; echo 1 > report", output="file", output_path="report")
    outcomes = [await memory.do(bench, action) for _ in range(2)]
    (bench.base / "report").write_text("changed")  # does not affect the stored copy
    outcomes.append(await memory.do(bench, action))
    assert ran(bench) == 1
    assert len({outcome.value for outcome in outcomes}) == 1
    assert BlobDirectory(tmp_path / "files").remove(BlobDirectory(tmp_path / "files").hashes(), math.inf)
    assert (await memory.do(bench, action)).source == ""
    assert ran(bench) == 2


async def test_unreadable_key_file_bypasses_the_cache(
    bench: Bench, memory: Memory, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(13, "Permission denied", "a.csv")

    (bench.base / "a.csv").touch()
    monkeypatch.setattr("graft.worker.cache.digests.read_chunks", refuse)
    assert (await memory.do(bench, RunAction("true"), Cache(DAY_MS, ("file:a.csv",)))).status == "succeeded"
    assert memory.stored == {}
    assert bench.log() == ["graft cache bypassed: a.csv: Permission denied"]


# Keys


async def key(bench: Bench, action: Any, parts: tuple[Any, ...], **node: Any) -> KeyParts:
    """Compute an attempt's cache key without running it."""

    class Attempt:
        assignment = bench.assign(action, cache=Cache(DAY_MS, parts), **node)
        lookup = staticmethod(assignment.lookup)

        def evaluate(self, tree: Any) -> Any:
            return bench.programs[tree](bench.values.__getitem__)

    key = CacheKey(Attempt())  # type: ignore[arg-type]
    await key.read()
    return key.parts


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(VALUES, VALUES)
def test_keys_are_equal_exactly_when_inputs_are(one: Any, other: Any) -> None:
    import trio

    bench = Bench(None, Path("/"))  # type: ignore[arg-type]
    keys = []
    for value in (one, other):
        bench.values["x.out"] = value
        cache_keys = [trio.run(key, bench, ExecAction(("list", X)), (part,)) for part in ("inputs", X)]
        assert [name for (name, _), _rules in cache_keys] == ["inputs", "${ x.out }"]
        keys.append(cache_keys)
    same = msgspec.json.encode(one) == msgspec.json.encode(other)
    assert (keys[0] == keys[1]) == same


def test_key_depends_on_types_but_not_on_table_order() -> None:
    import trio

    bench = Bench(None, Path("/"))  # type: ignore[arg-type]

    def of(value: Any) -> KeyParts:
        bench.values["x.out"] = value
        return trio.run(key, bench, RunAction("a"), (X,))

    assert of({"a": 1, "b": 2}) == of({"b": 2, "a": 1})
    assert len({of(value) for value in (1, "1", 1.0, True, None, [1], {"1": 1}, "", [], {})}) == 10


async def test_key_depends_on_file_names_and_contents(bench: Bench) -> None:
    async def of_files() -> KeyParts:
        return await key(bench, RunAction("a"), ("file:data/**/*.csv",))

    seen = [await of_files()]
    (bench.base / "data" / "deep").mkdir(parents=True)
    assert await of_files() == seen[0]
    for name, text in (("a.csv", ""), ("a.csv", "1"), ("deep/b.csv", "1"), ("a.csv", "2")):
        (bench.base / "data" / name).write_text(text)
        seen.append(await of_files())
    (bench.base / "data" / "a.csv").rename(bench.base / "data" / "c.csv")
    seen.append(await of_files())
    assert len(set(seen)) == len(seen)
    (bench.base / "data" / "c.csv").write_text("2")  # mtime is ignored
    (bench.base / "data" / "other.txt").write_text("2")
    assert await of_files() == seen[-1]


def test_file_is_rehashed_only_when_it_may_have_changed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read: list[Path] = []

    def reading(file: Path, left: AbandonFlag) -> list[bytes]:
        read.append(file)
        return [file.read_bytes()]

    monkeypatch.setattr("graft.worker.cache.digests.read_chunks", reading)
    digests, left, file = FileDigests(), AbandonFlag(), tmp_path / "a.csv"
    monkeypatch.setattr("graft.worker.cache.digests.SETTLED_NS", DAY_MS * 10**6)
    file.write_text("1")
    assert [digests.digest(file, left) for _ in range(2)] == [sha256(b"1").hexdigest()] * 2
    assert len(read) == 2, "it was written a moment ago, and may be written again in the same tick"
    monkeypatch.setattr("graft.worker.cache.digests.SETTLED_NS", -DAY_MS * 10**6)
    assert [digests.digest(file, left) for _ in range(3)] == [sha256(b"1").hexdigest()] * 3
    assert len(read) == 3
    file.write_text("22")
    assert [digests.digest(file, left) for _ in range(3)] == [sha256(b"22").hexdigest()] * 3
    assert len(read) == 4
    left.is_set = True
    file.write_text("333")
    digests.digest(file, left)
    left.is_set = False
    assert [digests.digest(file, left) for _ in range(2)] == [sha256(b"333").hexdigest()] * 2
    assert len(read) == 6, "what was abandoned is not known"


async def test_code_key_covers_commands_scripts_and_modules(bench: Bench) -> None:
    script, module = bench.base / "count.sh", bench.base / "pack" / "steps.py"
    module.parent.mkdir()
    module.write_text("def add(): ...")
    script.write_text("echo 1")

    async def of(action: Any) -> KeyParts:
        return await key(bench, action, ("code",))

    actions = (RunAction("sh count.sh"), RunAction("sh count.sh "), ExecAction(const(["sh", "count.sh"])))
    functions = (PythonAction("pack.steps:add"), PythonAction("json:loads"), PythonAction("nowhere:f"))
    before = [await of(item) for item in (*actions, *functions)]
    assert len(set(before)) == len(before)
    script.write_text("echo 2")
    module.write_text("def add(): return 1")
    after = [await of(item) for item in (*actions, *functions)]
    assert [one == other for one, other in zip(before, after, strict=True)] == [False] * 4 + [True] * 2


async def test_function_item_and_loop_iteration_are_inputs(bench: Bench) -> None:
    """A function can read the item from `ctx`."""
    bench.values |= {"item": "a", "index": 0}
    mapped: dict[str, Any] = {"for_each": ForEach(X)}
    repeated: dict[str, Any] = {"repeat": Repeat(X, 3)}
    function, command = PythonAction("m:f"), RunAction("a")
    cases = ((function, mapped), (command, mapped), (command, repeated))
    before = [await key(bench, action, ("inputs",), **node) for action, node in cases]
    bench.values |= {"item": "b", "index": 1}
    after = [await key(bench, action, ("inputs",), **node) for action, node in cases]
    assert [one == other for one, other in zip(before, after, strict=True)] == [False, True, False]


async def test_missing_file_is_requested_when_it_is_both_input_and_result(
    bench: Bench, memory: Memory, tmp_path: Path
) -> None:
    (bench.base / "x").write_text("same")
    outcome = await bench.run(":", output="file", output_path="x")
    bench.values["x.out"] = made = msgspec.json.decode(outcome.value or b"")
    action = RunAction('cat "$F"', env=("dict", (("const", "F"), X)), output="file", output_path="x")
    assert (await memory.do(bench, action)).status == "succeeded"
    (tmp_path / "files" / made["sha256"]).unlink()
    outcome = await memory.do(bench, action)
    assert (outcome.status, outcome.lacks) == ("lost", made["sha256"])
