"""Formatting of the reasons stored with steps and runs."""

from __future__ import annotations

import re
from functools import cache
from typing import Any, Final

import msgspec

from graft.plan import ErrorRecord
from graft.plan.error_types import PLAIN, UNUSABLE_RESULT
from graft.plan.spilled import summarize
from graft.plan.tags import displayed
from graft.statuses import (
    APPROVAL,
    CHECK_INCONCLUSIVE,
    EXCEPTION_GAVE_UP,
    NEED_UNANSWERED,
    NO_APP_WORKER,
    RELEASE_GAVE_UP,
    UNCERTAIN_PREFIX,
    UNPLACEABLE,
    WHEN_FALSE,
)

MAX_VALUE: Final = 80  # characters
MAX_REASON: Final = 200
_NESTED_FAILURE: Final = re.compile(r"^(a step failed: )(?:a step failed: )+")
_REPEATED_CLASS: Final = re.compile(r"\bpython\.(\w+): \1\b")
_UNUSABLE: Final = re.compile(rf"^{CHECK_INCONCLUSIVE}: (?:output_schema|too_large): ")
UNUSABLE: Final = "its check says that it happened, but the result cannot be used: "
_TOOK_EFFECT: Final = "it took effect, but its result cannot be used: "
_LACKS_ONLY_RESULT: Final = {
    f"{UNCERTAIN_PREFIX}{UNUSABLE_RESULT}: ": _TOOK_EFFECT,
    # Other errors of this type, such as those about a declared path, do not prove that the step has run.
    **{
        f"{UNCERTAIN_PREFIX}output_schema: {subject}": _TOOK_EFFECT + subject
        for subject in ("the result", "the command's output", "the response")
    },
}

DISPLAY_PHRASES: Final = {
    **_LACKS_ONLY_RESULT,
    NEED_UNANSWERED: 'an earlier wait timed out; to run it regardless, set `join = "all_done"`',
    UNPLACEABLE + NO_APP_WORKER: NO_APP_WORKER,
    RELEASE_GAVE_UP: "parked by its release: ",
    EXCEPTION_GAVE_UP: "parked by an exception: ",
    "between two rounds": "between iterations",
    "nobody answered in time": "the wait timed out",
    "it cannot start yet: ": "deferred: ",
    "not asked for": "not selected",
    "a failure started it": "triggered by a caught failure",
    "another need was faster": "lost the race",
    "taken from an earlier run": "reused from an earlier run",
    "it may have happened: it never started": "its job never started",
    "it may have happened: failover: the old primary may have started it": (
        "it may have started before the restore or forced failover"
    ),
    "it may have happened: ": "it may have had its effect: ",
    "its check says that it happened": "its check confirmed the effect",
    "its check says that it did not happen": "its check found no effect",
    "its check cannot tell whether it happened": "its check was inconclusive",
    "by a person": "by a user",
    "the run was moved to another plan, by which it begins anew": "restarted by an upgrade",
    "the worker was told to stop it": "stopped by the worker",
    "its scope ended before": "it never started",
    "the time for finally was over": "`finally` timed out",
    "total_timeout was over": "total_timeout expired",
    "the deadline of the scope was over": "the scope's deadline expired",
    "the node that handles its failure ended it": "ended by its failure handler",
    "the attempt gave no error": "the attempt reported no error",
    "`when` said no": "`when` is false",
    "a need failed": "a dependency failed",
    "all needs were skipped": "all dependencies were skipped",
    "a need did not succeed": "a dependency did not succeed",
    "no need succeeded": "no dependency succeeded",
    "no need failed": "no dependency failed",
    " times too little for it": " attempts lacked system resources",
    " attempts were cut off before it happened": " attempts were interrupted before taking effect",
    " never began: ": " never started: ",
    "no member could take it": "no member was available",
    "had no room for it": "had no free capacity",
    "; the most that one has is ": "; the largest has ",
    "waits for its turn: the key": "waiting: the concurrency key",
    "waits for its turn": "waiting for its concurrency key",
    ", and nothing may wait for it": ", and queueing is disabled",
    "a later one took its place": "superseded by a newer one",
    "the run before it goes on": "the previous run is still active",
    "nothing ran that could have started it": "no scheduler was running",
    "is larger than a number may be": "exceeds the numeric range",
    "steps that were added can add others on ": "added steps can be nested to ",
    "that step never began": "that step never started",
    "the step has ended or not begun": "the step has finished or has not started",
    "neither in doubt nor parked": "neither uncertain nor parked",
    "is ending: it can be moved when it has ended": "is finishing; upgrade it afterwards",
    "begins anew by the new plan": "would be restarted by the upgrade",
    "only as a whole can it be undone": "can only be undone as a whole",
    "the plan was made for a run that had another one": "the run was upgraded concurrently",
    "the run has another generation": "the run was retried or upgraded concurrently",
    "does not wait for an answer any more": "is no longer waiting",
    "the old primary may have started it": "it may have started before the restore or forced failover",
    "a job of the old primary": "a job from before the restore or forced failover",
    ": the old primary may have undone its steps": ": its steps may have been undone",
    "a forced failover": "a restore or forced failover",
    "before the forced failover": "before the restore or forced failover",
    "is under way: it may know whether the step happened": "is running, and may resolve it",
}
"""Display wording for stored phrases, which cannot change because they are hashed and matched by clients."""

_USER_TEXT: Final = re.compile(rf"{APPROVAL}|\w\.\w+: |(?:^|: )failed: |skipped itself: |\bby (?:a person|\S+): ")
"""The prefixes after which a reason quotes a question, an error message or a `--reason`."""

_LEFT_OUT: Final = f"{WHEN_FALSE}false"
"""The reason of a node with `when = false`, and so also of one that `--up-to` or `targets` has left out."""
_SHOWN_LEFT_OUT: Final = "left out of the run"


@cache
def _phrase_pattern() -> re.Pattern[str]:
    """Compile the pattern on first use, since that takes milliseconds and a successful run displays no reason."""
    return re.compile("|".join(map(re.escape, sorted(DISPLAY_PHRASES, key=len, reverse=True))))


def display_reason(text: str) -> str:
    """Reword a reason for display. Do not match on the result or put it in JSON output."""
    text = text.replace(2 * APPROVAL, APPROVAL, 1)  # The step is named after its kind.
    if text.endswith(_LEFT_OUT) and not _USER_TEXT.search(text):
        text = text.removesuffix(_LEFT_OUT) + _SHOWN_LEFT_OUT
    end = prefix.end() if (prefix := _USER_TEXT.search(text)) else len(text)
    return _phrase_pattern().sub(lambda match: DISPLAY_PHRASES[match[0]], text[:end]) + text[end:]


def display_rules() -> dict[str, Any]:
    """Return the data of `display_reason`, with which the web UI words a reason in the same way."""
    return {"phrases": DISPLAY_PHRASES, "user_text": _USER_TEXT.pattern, "left_out": (_LEFT_OUT, _SHOWN_LEFT_OUT)}


def lacks_only_result(reason: str) -> bool:
    """Return whether an uncertain step is known to have taken effect, so that running it again would repeat that."""
    return reason.startswith(tuple(_LACKS_ONLY_RESULT))


def display_title(error_type: str, title: str) -> str:
    """Reword an error's title for display, unless it comes from the user's code or flow."""
    return display_reason(title) if error_type in PLAIN and error_type != "failed" else title


def brief_value(value: Any) -> str:
    """Return a value as truncated JSON."""
    text = summarize(msgspec.json.encode(displayed(value))).decode()
    return text if len(text) <= MAX_VALUE else text[: MAX_VALUE - 1] + "…"


def reason_of(error: ErrorRecord) -> str:
    return f"{error.type}: {error.title}"[:MAX_REASON]


def plain_reason(reason: str) -> str:
    """Remove repetition from a stored reason and correct its plurals.

    For example, `a step failed: a step failed: python.KeyError: KeyError: 7` becomes `a step failed: python.KeyError:
    7`.
    """
    text = (
        _REPEATED_CLASS.sub(r"python.\1", _NESTED_FAILURE.sub(r"\1", _UNUSABLE.sub(UNUSABLE, reason)))
        if ": " in reason
        else reason
    )
    return text.replace("after 1 attempts", "after 1 attempt").replace("and 1 wait for it", "and 1 waits for it")
