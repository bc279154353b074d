"""Diagnostics for the limits of the interpreter, TOML and timers."""

from __future__ import annotations

import pytest

from fuzz.targets import flow_file
from graft.errors import InvalidFlow
from graft.plan.quantities import MAX_INT64, MIN_INT64
from graft_dsl import Diagnostic, compile_text, format_text
from graft_dsl.toml.document import MAX_ENTRIES
from tests.support.matrices import release_unless

DIGITS = "9" * 4301  # one over Python's digit limit

LOCATIONS = {
    "the top": "x = {}\n[nodes.a]\nvalue = 1",
    "the version": "graft = {}\n[nodes.a]\nvalue = 1",
    "a value": "[nodes.a]\nvalue = {}",
    "inside of a value": "[nodes.a]\nvalue = {{ deep = [1, {{ x = {} }}] }}",
    "a default": "[params.p]\ntype = 'int'\ndefault = {}\n[nodes.a]\nvalue = 1",
    "a limit": "[params.p]\ntype = 'float'\nmax = {}\n[nodes.a]\nvalue = 1",
    "the values": "[params.p]\nvalues = [{}]\n[nodes.a]\nvalue = 1",
    "a count": "[nodes.a]\nrun = 'true'\nretry = {{ attempts = {} }}",
    "a factor": "[nodes.a]\nrun = 'true'\nretry = {{ factor = {} }}",
    "a tolerance": "[nodes.a]\nrun = 'true'\nfor_each = [1]\ntolerate = {}",
    "slots": "[nodes.a]\nrun = 'true'\nfor_each = [1]\nmax_parallel = {}",
    "a duration": "[nodes.a]\nsleep = {}",
    "an error type": "[nodes.a]\nrun = 'true'\nretry = {{ on = [{}] }}",
    "a variable": "[nodes.a]\nrun = 'true'\nenv = {{ N = {} }}",
    "the items": "[nodes.a]\nfor_each = [{}]\nvalue = 1",
    "an argument": "[nodes.a]\nexec = ['echo', {}]",
    "a header": "[nodes.a]\nhttp = {{ url = 'http://x', headers = {{ n = {} }} }}",
    "the default of a kind": "[defaults.http]\nquery = {{ n = {} }}\n[nodes.a]\nvalue = 1",
    "the simulation": "[nodes.a]\nvalue = 1\n[sim]\nmembers = {}",
}
NUMBERS = [
    str(MAX_INT64 + 1),
    str(MIN_INT64 - 1),
    "1" + "0" * 400,
    DIGITS,
    "1_" * 5000 + "1",
    "0x" + "f" * 5000,
    "0o" + "7" * 50,
    "0b" + "1" * 65,
]


def diagnose(text: str) -> list[Diagnostic]:
    with pytest.raises(InvalidFlow) as caught:
        compile_text(text)
    return [diagnostic for diagnostic in caught.value.diagnostics if isinstance(diagnostic, Diagnostic)]


@pytest.mark.parametrize("location", LOCATIONS)
@pytest.mark.parametrize("number", NUMBERS, ids=lambda number: number[:12])
def test_integer_over_64_bits_is_reported_with_its_location(location: str, number: str) -> None:
    text = LOCATIONS[location].format(number)
    diagnostic = next(diagnostic for diagnostic in diagnose(text) if diagnostic.code == "GR030")
    assert text.split("\n")[diagnostic.line - 1][diagnostic.column - 1 :].startswith(number)


@pytest.mark.parametrize("number", [str(MAX_INT64), str(MIN_INT64), "0x7fff_ffff_ffff_ffff"])
def test_64_bit_integers_are_accepted(number: str) -> None:
    compile_text(f"[nodes.a]\nvalue = {number}")


@pytest.mark.parametrize("number", [str(MAX_INT64 + 1), DIGITS])
def test_formatter_reports_oversized_integers(number: str) -> None:
    with pytest.raises(InvalidFlow, match="GR030"):
        format_text(f"[nodes.a]\nvalue = {number}\n")


def test_digit_limit_ignores_keys_strings_and_comments() -> None:
    compile_text(f"# {DIGITS}\n[nodes.a]\nvalue = {{ {DIGITS} = '{DIGITS}' }}")


def test_the_rest_of_the_file_is_checked_too() -> None:
    assert {diagnostic.code for diagnostic in diagnose(f"[nodes.a]\nvalue = {MAX_INT64 + 1}\nretrys = 3")} == {
        "GR010",
        "GR030",
    }


DEEP = 100_000
HOSTILE = {
    "lists": "[nodes.a]\nvalue = " + "[" * DEEP,
    "closed lists": "[nodes.a]\nvalue = " + "[" * DEEP + "]" * DEEP,
    "tables": "[nodes.a]\nvalue = " + "{a=" * DEEP,
    "brackets in a text": "[nodes.a]\nvalue = ['" + "[" * DEEP + "']" + "\nretrys = 1",
    "dotted keys": "a." * DEEP + "b = 1",
    "a long header": "[" + "a." * DEEP + "b]",
    "groups": "\n".join(f"[{'nodes.g.' * n}nodes.a]\nvalue = 1" for n in range(1, 100)),
    "an expression": '[nodes.a]\nvalue = "${ ' + "(" * DEEP + ' }"',
    "operators": '[nodes.a]\nvalue = "${ ' + "-" * DEEP + '1 }"',
    "fields": '[nodes.a]\nvalue = "${ run' + ".a" * 4000 + ' }"',
    "digits": '[nodes.a]\nvalue = "${ ' + DIGITS + ' }"',
    "a float": '[nodes.a]\nvalue = "${ 1e999 }"',
    "an infinite number": "[nodes.a]\nvalue = 1e400",
    "a type": "[params.p]\ntype = '" + "list[" * 700 + "int" + "]" * 700 + "'\n[nodes.a]\nvalue = 1",
    "an enum": f"[params.p]\ntype = 'enum[{DIGITS[:4000]}]'\n[nodes.a]\nvalue = 1",
    "a year": "[nodes.a]\nvalue = 10000-01-01",
    "a month": "[nodes.a]\nvalue = 2026-13-01",
    "a duration": "[nodes.a]\nsleep = '999999999999999w'",
    "a duration of a param": "[params.p]\ntype = 'duration'\ndefault = '999999999999999w'\n[nodes.a]\nvalue = 1",
    "a size": "[params.p]\ntype = 'bytes'\ndefault = '999999999999999TiB'\n[nodes.a]\nvalue = 1",
    "an exponent": "[nodes.a]\nsleep = '1e30s'",
    "no time": "[nodes.a]\nrun = 'true'\ntimeout = '0s'",
    "nearly no time": "[nodes.a]\nrun = 'true'\ntotal_timeout = '0.4ms'",
    "no time for a run": "timeout = '0s'\n[nodes.a]\nrun = 'true'",
    "a factor": "[nodes.a]\nrun = 'true'\nretry = { factor = 1e308 }",
    "no number": "[nodes.a]\nrun = 'true'\nretry = { factor = nan }",
}


@pytest.mark.parametrize("name", HOSTILE)
def test_limits_are_diagnostics(name: str) -> None:
    assert diagnose(HOSTILE[name])
    flow_file(HOSTILE[name].encode())


MANY = {
    "keys": lambda: "[nodes.a.value]\n" + "".join(f"k{number}=1\n" for number in range(1_000_000)),
    "items": lambda: "[nodes.a]\nvalue = [" + "1," * MAX_ENTRIES + "]",
}


@pytest.mark.parametrize("name", release_unless(MANY, lambda name: name == "items"))
def test_too_many_entries_are_rejected_early(name: str) -> None:
    (diagnostic,) = diagnose(MANY[name]())
    assert (diagnostic.code, diagnostic.line) == ("GR005", 1)


def test_separators_in_a_string_do_not_count_as_entries() -> None:
    compile_text("[nodes.a]\nvalue = '" + "=," * 200_000 + "'")


@pytest.mark.parametrize(("name", "line", "column"), [("lists", 2, 409), ("tables", 2, 1209)])
def test_excessive_nesting_is_reported_with_its_location(name: str, line: int, column: int) -> None:
    (diagnostic,) = diagnose(HOSTILE[name])
    assert (diagnostic.code, diagnostic.line, diagnostic.column) == ("GR007", line, column)


@pytest.mark.parametrize("key", ["sleep = '0s'\n[nodes.b]\nvalue = 1", "run = 'true'\nretry = { initial = '0s' }"])
def test_zero_duration_is_allowed_for_sleep_and_backoff(key: str) -> None:
    compile_text(f"[nodes.a]\n{key}")
