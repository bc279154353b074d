"""Error patterns: the engine can match every pattern that the language accepts."""

from __future__ import annotations

import signal

import pytest
from hypothesis import strategies as st

from graft.engine.retries import find_catch, is_retryable
from graft.plan import Catch, ErrorRecord, Retry
from graft.plan.error_types import (
    FAMILIES,
    PLAIN,
    SIGNALS,
    InvalidErrorType,
    canonical_pattern,
    custom_type_problem,
    matches,
    signal_name,
)
from tests.support.matrices import sampled

OWN = ("out_of_stock", "shop.out-of-stock", "a.b.c")
GIVEN: dict[str, list[str]] = {
    "exit": [f"exit.{code}" for code in (1, 2, 75, 126, 255)],
    "signal": [f"signal.{signal_name(number)}" for number in range(1, 65)],
    "http": ["http.302", "http.404", "http.429", "http.500", "http.503", "http.connect"],
    "python": ["python.ValueError", "python.Zoë", "python.StopIteration"],
}
"""Error types as the worker reports them, by family."""

TYPES = [*PLAIN, *OWN, *(error_type for family in GIVEN.values() for error_type in family)]


def test_signal_table_matches_the_platform() -> None:
    assert {member.value: member.name for member in signal.Signals} == SIGNALS


def test_every_family_is_covered() -> None:
    assert set(GIVEN) == set(FAMILIES)


@pytest.mark.parametrize("family", GIVEN)
@pytest.mark.parametrize("spelling", ["{}", "{}.*"])
def test_family_matches_exactly_its_types(family: str, spelling: str) -> None:
    pattern = canonical_pattern(spelling.format(family))
    assert {type_name for type_name in TYPES if matches(pattern, type_name)} == set(GIVEN[family])


@pytest.mark.parametrize("error_type", TYPES)
def test_type_matches_only_itself(error_type: str) -> None:
    assert [type_name for type_name in TYPES if matches(canonical_pattern(error_type), type_name)] == [error_type]


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("http.4xx", ["http.404", "http.429"]),
        ("http.5xx", ["http.500", "http.503"]),
        ("signal.KILL", ["signal.SIGKILL"]),
        ("signal.9", ["signal.SIGKILL"]),
        ("signal.SIGCLD", ["signal.SIGCHLD"]),
        ("signal.SIGRTMIN+3", ["signal.SIG37"]),
        ("exit.075", ["exit.75"]),
        ("shop.*", ["shop.out-of-stock"]),
        ("a.b.*", ["a.b.c"]),
        ("timeout.*", ["timeout"]),
        ("*", TYPES),
    ],
)
def test_other_spellings(written: str, meant: list[str]) -> None:
    assert [type_name for type_name in TYPES if matches(canonical_pattern(written), type_name)] == meant


NEVER = """exit.0 exit.256 exit.one exit. exit.-1 exit.١ signal.NOPE signal.0 signal.65
    signal.sigkill http.99 http.999 http.2xx http.3xx http.5XX http.connection python.shop.Refused python. python.1
    group group.* 404 .x x. x..y x* **"""


@pytest.mark.parametrize("written", [*NEVER.split(), "", " timeout", "exit.1\n", "timeout\n"])
def test_unmatchable_pattern_is_rejected(written: str) -> None:
    with pytest.raises(InvalidErrorType):
        canonical_pattern(written)


@sampled(100, st.one_of(st.from_regex(r"[a-z]{1,8}(\.[A-Za-z0-9*+_]{0,6})?", fullmatch=True), st.text(max_size=12)))
def test_accepted_pattern_matches_some_type(written: str) -> None:
    """The type must be one that a worker or a `fail` node can produce."""
    try:
        pattern = canonical_pattern(written)
    except InvalidErrorType:
        return
    assert canonical_pattern(pattern) == pattern
    family, _, rest = pattern.partition(".")
    if pattern in ("*", "http.4xx", "http.5xx") or (family in FAMILIES and not rest):
        assert any(matches(pattern, type_name) for type_name in TYPES)
        return
    assert matches(pattern, pattern)
    match family:
        case "exit":
            assert 1 <= int(rest) <= 255
        case "signal":
            assert rest in [signal_name(number) for number in range(1, signal.NSIG)]
        case "http" | "python":
            pass
        case _:
            assert pattern in PLAIN or custom_type_problem(pattern) is None


@pytest.mark.parametrize("written", ["exit", "exit.*", "exit.1", "*"])
def test_retry_and_catch_match_alike(written: str) -> None:
    error = ErrorRecord("exit.1", "the command exited with 1")
    pattern = canonical_pattern(written)
    assert is_retryable(Retry(on=(pattern,)), error)
    assert not is_retryable(Retry(never=(pattern,)), error)
    assert find_catch((Catch((pattern,), "other"),), ErrorRecord("group", "", cause=(error, error))) is not None


@pytest.mark.parametrize("name", ["group", "exit", "http.4xx", "*", "exit.*", "a b", "", "exit.007", "signal.KILL"])
def test_unmatchable_custom_type_is_rejected(name: str) -> None:
    assert custom_type_problem(name) is not None


@pytest.mark.parametrize("name", [*OWN, "exit.3", "http.503", "timeout"])
def test_matchable_custom_type_is_accepted(name: str) -> None:
    assert custom_type_problem(name) is None
