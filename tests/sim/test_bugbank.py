"""Bounded searches for planted bugs, both synthetic and shipped by other projects.

Only the quick searches run here. `nox -s bugbank` runs all of them in about 15 minutes.
"""

from __future__ import annotations

import builtins
import dis
from collections.abc import Iterator
from pathlib import Path
from types import CodeType

import pytest

from graft.raft import outbox
from tests.simulators.__main__ import main, render_harmless, render_table
from tests.simulators.raft.bugbank import (
    BUGS,
    BY_NAME,
    KINDS,
    Bug,
    Edit,
    StaleEdit,
    hunt,
    planted,
    regressions,
    shipped,
)
from tests.simulators.raft.bugbank.mutation import resolve_target
from tests.simulators.raft.phases import run
from tests.simulators.raft.sweep import BugSearch
from tests.support.matrices import release_unless

LIMIT = 2_000
RARE = ("3", "6", "9", "13", "14", "16", "16r", "18", "18m")
SAMPLE = (
    *("budget1", "budget15", "gap1", "gap2", "gap7", "gap11", "ack8", "removed3"),
    *("version1", "learner3", "learner5", "prevote1", "prevote4", "prevote5", "transfer1", "transfer2"),
    *("lease1", "lease7", "retain1", "retain8", "retain18", "retain19", "retain20", "retain21"),
)
"""A few quickly found bugs of each kind."""
OFTEN = [bug for bug in shipped.BUGS if bug.name not in RARE] + [BY_NAME[name] for name in SAMPLE]
LONG_SEARCHES = ("8", "15", "17", "19", "budget15", "gap7", "version1", "retain1")


def test_bank_has_all_twenty_shipped_bugs() -> None:
    assert {bug.name.rstrip("rmd") for bug in shipped.BUGS} == {str(number) for number in range(1, 21)}


def test_bank_has_at_least_ten_bugs_of_each_kind() -> None:
    few = [kind for kind, bugs in KINDS.items() if len([bug for bug in bugs if not bug.harmless]) < 10]
    assert few == []
    assert len(BY_NAME) == len(BUGS) + len(regressions.BUGS)


@pytest.mark.parametrize("bug", BY_NAME.values(), ids=lambda bug: bug.name)
def test_a_bug_can_be_planted(bug: Bug) -> None:
    """All its names must resolve, or a NameError would expose it trivially."""
    with planted(bug):
        for edit in bug.edits:
            function = resolve_target(edit.target)
            known = {*function.__globals__, *vars(builtins)}
            assert set(global_names(function.__code__)) <= known, edit


def global_names(code: CodeType) -> Iterator[str]:
    yield from (instruction.argval for instruction in dis.get_instructions(code) if instruction.opname == "LOAD_GLOBAL")
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from global_names(constant)


@pytest.mark.matrix
@pytest.mark.slow
@pytest.mark.parametrize(
    "bug", release_unless(OFTEN, lambda bug: bug.name not in LONG_SEARCHES), ids=lambda bug: f"{bug.name}-{bug.title}"
)
def test_counterexample_fails_only_with_the_bug(bug: Bug) -> None:
    failure = hunt(bug, 0, LIMIT)
    assert failure is not None, "not found"
    assert run(failure.plan).ok


def test_planting_is_reverted() -> None:
    before = outbox.vote_waits.__code__
    with planted(BY_NAME["1"]):
        assert outbox.vote_waits.__code__ is not before
    assert outbox.vote_waits.__code__ is before


def test_stale_edit_is_an_error() -> None:
    lost = Bug("0", "", "", (Edit("graft.raft.outbox:vote_waits", "no such text", ""),))
    with pytest.raises(StaleEdit, match="no such text"), planted(lost):
        pass


def test_table_reports_missed_bugs() -> None:
    hunts = [
        BugSearch("5", 0, 12, "S16", 10, 1.0),
        BugSearch("5", 2_000, 0, "", 0, 9.0),
        BugSearch("5", 4_000, 7, "S16", 10, 0.5),
    ]
    row = render_table(hunts, 2_000).splitlines()[-1]
    assert row.startswith("| 5 | read index before the first commit of the term | 12 | 7 | > 2000 | 2/3 | 9.0 | S16 |")


def test_a_harmless_edit_is_listed_with_its_reason() -> None:
    assert render_harmless().count("\n") + 1 == len([bug for bug in BUGS if bug.harmless])
    assert "* gap17, a configuration rollback is not stored: a truncation" in render_harmless()


def test_cli_searches_for_bugs(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--bugs", "--only", "1,2", "--ranges", "1", "--limit", "50", "--quiet"]) == 0
    assert "| 2 | append acknowledged before the sync |" in capsys.readouterr().out


def test_a_written_table_states_its_own_method(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("<!-- measured: bug bank -->\nAn earlier method.\n<!-- end measured -->\n")
    assert main(["--bugs", "--only", "1", "--ranges", "2", "--limit", "50", "--quiet", "--table", str(page)]) == 0
    assert "Measured with `--ranges 2 --limit 50`." in page.read_text()
    assert "An earlier method" not in page.read_text()
