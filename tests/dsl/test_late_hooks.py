"""The declaration of a `late` hook."""

from __future__ import annotations

from pathlib import Path

import pytest

from graft.errors import GraftError
from graft.plan import decode, encode
from graft.plan.codec import needed_version
from graft_dsl import compile_text
from graft_dsl.editor.key_tables import rows_at

FLOW = "[params.day]\ntype = 'date'\n[nodes.a]\nvalue = '${ params.day }'\n"


def test_the_deadline_is_stored_and_needs_an_upgraded_cluster():
    plan = compile_text(f"{FLOW}[on.late]\nafter = '2h'\nnotify = 'json://127.0.0.1'", base=Path("/")).plan
    assert decode(encode(plan)).hooks[0].late_after_ms == 7_200_000
    assert needed_version(plan) == 20


@pytest.mark.parametrize(
    ("hook", "problem"),
    [
        ("[on.late]\nrun = 'true'", "`on.late` is missing `after`"),
        ("[on]\nlate = 'shop:tell'", "`on.late` is missing `after`"),
        ("[on.late]\nafter = '0s'\nrun = 'true'", "zero"),
        ("[on.late]\nafter = '2h'", "has no kind"),
        ("[on.failure]\nafter = '2h'\nrun = 'true'", "unknown key `after`"),
        ("[on.late]\nafter = '2h'\nexec = ['echo', '${ params.day }']", "any number of runs"),
        ("[on.late]\nafter = '2h'\nexec = ['echo', '${ run.id }']", "any number of runs"),
    ],
)
def test_an_invalid_hook_is_refused(hook, problem):
    with pytest.raises(GraftError, match=problem):
        compile_text(FLOW + hook, base=Path("/"))


def test_the_editor_offers_after_only_there():
    assert {"after", "notify"} <= rows_at(("on", "late")).keys()
    assert "after" not in rows_at(("on", "failure"))
