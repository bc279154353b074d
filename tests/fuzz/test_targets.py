"""Smoke tests of the fuzz targets with random and nearly valid input."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from pathlib import Path
from random import Random

import pytest
import tomli
from hypothesis import given, settings
from hypothesis import strategies as st

from fuzz.__main__ import format_stats
from fuzz.mutators import MUTATORS, mutate_input, walk_tree
from fuzz.requests import REQUEST_METHODS, send, valid_requests
from fuzz.seeds import SEEDS, TESTS, flows
from fuzz.targets import TARGETS
from graft.api.plans import decode_untrusted_plan
from graft.errors import InvalidFlow, RunConflict
from graft.expressions import render
from graft.plan import encode
from graft_dsl import compile_text, to_toml
from tests.support.matrices import release_unless, sampled, sizes
from tests.support.plan_strategies import plans, types
from tests.support.trees import trees


@pytest.mark.parametrize("name", TARGETS)
@sampled(60, data=st.binary(max_size=60) | st.text(st.sampled_from("[]{}()ab.'\"f$:,0 +"), max_size=30).map(str.encode))
def test_random_bytes(name: str, data: bytes) -> None:
    TARGETS[name](data)


def test_every_target_has_seeds_and_a_docstring() -> None:
    assert SEEDS.keys() == TARGETS.keys()
    assert all(target.__doc__ for target in TARGETS.values())


@pytest.mark.parametrize("name", TARGETS)
@sampled(15, data=st.data())
def test_seeds_and_damaged_seeds(name: str, data: st.DataObject) -> None:
    seed = data.draw(st.sampled_from(list(SEEDS[name]())))
    TARGETS[name](seed)
    at = data.draw(st.integers(0, len(seed)))
    TARGETS[name](seed[:at] + data.draw(st.binary(max_size=3)) + seed[at + data.draw(st.integers(0, 9)) :])


@pytest.mark.parametrize("name", MUTATORS)
@sizes("count", 60, 300)
def test_structurally_mutated_seeds(name: str, count: int) -> None:
    rng, seeds = Random(0), list(SEEDS[name]())
    changed = {mutate_input(name, rng.choice(seeds), rng) for _ in range(count)} - {None, *seeds}
    assert len(changed) > count // 10
    for data in filter(None, changed):
        TARGETS[name](data)


def test_member_accepts_the_seed_requests() -> None:
    """Otherwise the fuzzer would exercise only rejections. Two are exempt, since no file or request is stored."""
    for method, request in valid_requests():
        # These two are for the runs of apps, and the member has none.
        with pytest.raises(RunConflict) if method in ("OutlineReplay", "ReadTrial", "ReadFinalFile") else nullcontext():
            send(method, request)
    assert REQUEST_METHODS.keys() - {method for method, _ in valid_requests()} == {"File", "Reply"}


def test_stats_are_parsed_from_the_log() -> None:
    log = "#2\tINITED cov: 5 ft: 6\n#9\tNEW    cov: 1200 ft: 9\n#40\tNEW    cov: 1200 ft: 10\n"
    assert format_stats(log + "stat::number_of_executed_units: 5000\n") == "5,000 | 1,200 | 9"


@sampled(40, trees())
def test_expressions_and_templates(tree: object) -> None:
    text = render(tree)  # type: ignore[arg-type]
    TARGETS["expression"](text.encode())
    TARGETS["template"](f"a ${{{text}}} b".encode())


@sampled(20, plans(max_blocks=2), st.integers(0, 2000), st.sampled_from([b"", b"0", b"]", b"null,"]))
def test_plans_and_damaged_plans(plan: object, at: int, mark: bytes) -> None:
    data = encode(plan)  # type: ignore[arg-type]
    TARGETS["plan"](data)
    at %= len(data)
    TARGETS["plan"](data[:at] + mark + data[at + 1 :])


@settings(max_examples=40)
@given(types)
def test_types(type_: object) -> None:
    from graft.plan.types import render_type

    TARGETS["type_text"](render_type(type_).encode())


def test_compiled_plans_pass_untrusted_decoding() -> None:
    for data in SEEDS["plan"]():
        decode_untrusted_plan(data)
    for text in flows():
        with suppress(InvalidFlow):
            decode_untrusted_plan(encode(compile_text(text).plan))


@pytest.mark.parametrize(
    "file",
    release_unless(sorted(TESTS.glob("dsl/golden/ok_*/flow.toml")), lambda file: file.parent.name != "ok_both_forms"),
    ids=lambda file: file.parent.name,
)
def test_missing_or_mistyped_key_never_crashes_the_compiler(file: Path) -> None:
    """Later passes must tolerate input that an earlier pass reported as invalid."""
    document = tomli.loads(file.read_text())
    for container, key in [location for location in walk_tree(document) if isinstance(location[0], dict)]:
        right = container.pop(key)
        compiles_or_is_refused(document)
        if not isinstance(right, dict):
            container[key] = "?" if isinstance(right, int) else 2
            compiles_or_is_refused(document)
        container[key] = right


def compiles_or_is_refused(document: dict[str, object]) -> None:
    with suppress(InvalidFlow):
        compile_text(to_toml(document))
