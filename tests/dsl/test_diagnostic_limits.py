"""Files with many errors: the first hundred are reported and the rest counted, in linear time.

Work is measured in function calls, which are deterministic, unlike elapsed time.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

import pytest

from graft.errors import InvalidFlow
from graft_dsl import Diagnostic, compile_text
from graft_dsl.diagnostics import MAX_SHOWN, OVERFLOW_CODE
from tests.support.matrices import sizes

B = "[nodes.b]\nvalue = 1\n"
A = B + "[nodes.a]\nvalue = 1\n"


def listed(text: str, count: int) -> str:
    return f"[{','.join(text.format(i) for i in range(count))}]"


FILES: dict[str, Callable[[int], str]] = {
    "unknown keys": lambda n: "".join(f"key{i} = 1\n" for i in range(n)) + B,
    "unknown keys of a node": lambda n: A + "".join(f"key{i} = 1\n" for i in range(n)),
    "one need, many times": lambda n: A + "needs = " + listed("'b'", n) + "\nretrys = 1",
    "unknown needs": lambda n: A + "needs = " + listed("'x{}'", n),
    "no kind": lambda n: "".join(f"[nodes.n{i}]\n" for i in range(n)),
    "a table many times": lambda n: B * n,
    "a key many times": lambda n: "[nodes.b]\n" + "value = 1\n" * n,
    "unknown nodes": lambda n: A.replace("1\n", listed("'${{ c.out }}'", n) + "\n"),
    "one text": lambda n: B + "[nodes.a]\nrun = '''" + "${ b.out } " * n + "'''",
    "error types": lambda n: "[nodes.a]\nrun = 'true'\nretry = { on = " + listed("'exit.x'", n) + " }",
    "names": lambda n: "".join(f"[nodes.'a {i}']\nvalue = 1\n" for i in range(n)),
    "params": lambda n: "".join(f"[params.p{i}]\n" for i in range(n)) + B,
    "self needs": lambda n: "".join(f"[nodes.n{i}]\nvalue = 1\nneeds = ['n{i}']\n" for i in range(n)),
    "integers": lambda n: f"[nodes.a]\nvalue = {listed('99999999999999999999', n)}",
    "arguments": lambda n: (
        "[nodes.a]\npython = 'm:f'\nwith = {" + ",".join(f"k{i} = '${{ z }}'" for i in range(n)) + "}"
    ),
    "outputs": lambda n: B + "[outputs]\n" + "".join(f"o{i} = '${{ b.oot }}'\n" for i in range(n)),
    "values": lambda n: "[params.p]\nvalues = " + listed("'{}'", n) + f"\n{B}retrys = 1",
    "comments": lambda n: "[nodes.a]\nretrys = 1\nvalue = [\n" + "1, # x\n" * n + "]",
}


def diagnose(text: str) -> list[Diagnostic]:
    with pytest.raises(InvalidFlow) as caught:
        compile_text(text)
    return [diagnostic for diagnostic in caught.value.diagnostics if isinstance(diagnostic, Diagnostic)]


def calls(text: str) -> int:
    """Count the function calls, including C calls, needed to diagnose `text`."""
    counted = 0

    def count(frame: Any, event: str, argument: Any) -> None:
        nonlocal counted
        counted += event in ("call", "c_call")

    sys.setprofile(count)
    try:
        diagnose(text)
    finally:
        sys.setprofile(None)
    return counted


@pytest.mark.matrix
@pytest.mark.slow
@pytest.mark.parametrize("name", FILES)
@sizes("unit", 125, 500)
def test_work_is_linear_in_file_size(name: str, unit: int) -> None:
    made = FILES[name]
    few, many, more = calls(made(unit)), calls(made(4 * unit)), calls(made(8 * unit))
    assert more - many <= 4 * unit * 1.2 * max((many - few) / (3 * unit), 20)


@pytest.mark.slow
@pytest.mark.parametrize("name", FILES)
@sizes("count", 300, 3000)
def test_at_most_a_hundred_are_reported(name: str, count: int) -> None:
    assert len(diagnose(FILES[name](count))) <= MAX_SHOWN + 1


def test_omitted_diagnostics_are_counted() -> None:
    diagnostics = diagnose("".join(f"key{i} = 1\n" for i in range(20_000)) + B)
    assert [diagnostic.line for diagnostic in diagnostics[:MAX_SHOWN]] == list(range(1, MAX_SHOWN + 1))
    last = diagnostics[-1]
    assert (last.code, last.line) == (OVERFLOW_CODE, MAX_SHOWN + 1)
    assert last.message == "and 19,900 more problems; the next one is here"


def test_exactly_a_hundred_have_no_overflow_notice() -> None:
    assert OVERFLOW_CODE not in {
        diagnostic.code for diagnostic in diagnose("".join(f"key{i} = 1\n" for i in range(MAX_SHOWN)) + B)
    }


def test_problems_on_one_line_share_its_text() -> None:
    """Otherwise a thousand problems on a 1 MB line would take 1 GB."""
    diagnostics = diagnose(FILES["unknown needs"](5000))
    assert len({id(diagnostic.source_line) for diagnostic in diagnostics}) == 1


def test_warnings_are_bounded_too() -> None:
    warnings = compile_text(A + "needs = " + listed("'b'", 5000)).warnings
    assert len(warnings) == MAX_SHOWN + 1
    assert warnings[-1].severity == "warning"
