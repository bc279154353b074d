"""Rendering of plans: outlines, parameters and diffs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import attrs

from graft.cli.render.styles import Span
from graft.formatting import format_value, join_names
from graft.plan import Plan
from graft.use_cases.explanations.outline import caught_by, describe_node, stage_numbers, walk
from graft.use_cases.explanations.plan_diff import PlanChange
from graft.utilities.safe_text import plain_text, truncate

if TYPE_CHECKING:
    from graft.use_cases.explanations.cache_forecast import Forecast, StepForecast
    from graft.use_cases.repairs.selection import Selection

HIDDEN = "***"
MAX_SHOWN = 60
MAX_REASONS = 3  # of one node
SIGNS = {"added": ("+", "green"), "removed": ("-", "red"), "changed": ("~", "yellow")}


def outline(plan: Plan, selection: Selection | None = None, forecast: Forecast | None = None) -> Iterator[list[Span]]:
    """Render a line for each node and hook of a dry run, with the cache's forecast and its reasons."""
    numbers = stage_numbers(plan)
    caught = caught_by(plan)
    for depth, path, node, is_final in walk(plan):
        fate = selection_status(path, selection)
        style = "" if fate == "run" else "dim"
        spans: list[Span] = [("  " * (depth + 1), ""), (f"{numbers[path]}  ", "dim")]
        spans += [(node.name, style or "bold"), (f"  {node.kind}", "dim")]
        if detail := describe_node(node):
            spans.append((f"  {detail}", "dim"))
        # What a node waits for matters only if it runs.
        if fate != "run":
            spans.append((f"  {fate}", "yellow"))
        elif path in caught:
            spans.append((f"  after a failure of {', '.join(caught[path])}", "dim"))
        elif node.needs and not is_final:
            spans.append((f"  after {', '.join(node.needs)}", "dim"))
        if is_final:
            spans.append(("  finally", "dim"))
        steps = (forecast or {}).get(path, ())
        if steps:
            is_reused = all(step.fate == "reused" for step in steps)
            spans.append((f"  {_summarize_forecast(path, steps)}", "green" if is_reused else "yellow"))
        yield spans
        for step in [step for step in steps if step.reason][:MAX_REASONS]:
            yield [("  " * (depth + 4), ""), (plain_text(f"{step.path}: {step.reason}"), "dim")]
    for hook in plan.hooks:
        yield [("  ", ""), (f"on.{hook.name}", "bold"), (f"  {hook.kind}  {describe_node(hook)}  hook", "dim")]


def _summarize_forecast(path: str, steps: Sequence[StepForecast]) -> str:
    """Say what would become of a cached node, with counts if it has items."""
    after = sorted({name for step in steps for name in step.after})
    undecided = f"decided after {join_names(after)} run{'s' * (len(after) == 1)}" if after else "decided later"
    phrases = {"reused": "cached", "run": "would run", "undecided": undecided}
    if steps[0].path == path:
        return phrases[steps[0].fate]
    counts = Counter[str](step.fate for step in steps)
    return ", ".join(f"{counts[fate]} {phrase}" for fate, phrase in phrases.items() if counts[fate])


def outline_records(
    plan: Plan, selection: Selection | None = None, forecast: Forecast | None = None
) -> Iterator[dict[str, Any]]:
    """Yield one JSON record per node, in dependency order, for `graft run --dry-run --json`."""
    numbers = stage_numbers(plan)
    for _, path, node, is_final in walk(plan):
        record = {
            "type": "node",
            "path": path,
            "lane": numbers[path],
            "kind": node.kind,
            "needs": list(node.needs),
            "finally": is_final,
            "conditional": node.when is not None,
            "mapped": node.for_each is not None,
            "repeated": node.repeat is not None,
            "fate": selection_status(path, selection),
        }
        if forecast and path in forecast:
            record["cache"] = [attrs.asdict(step) for step in forecast[path]]
        yield record
    for hook in plan.hooks:
        yield {"type": "hook", "event": hook.name, "kind": hook.kind}


def selection_status(path: str, selection: Selection | None) -> str:
    if selection is None:
        return "run"
    top = path.partition("/")[0]
    if top in selection.given:
        assert selection.source is not None
        return f"taken from {selection.source.run_id}"
    return "left out" if top in selection.excluded else "run"


def format_params(plan: Plan, params: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each parameter's name and one-line value, with secrets masked."""
    secret = {param.name for param in plan.root.params if param.secret}
    for name, value in params.items():
        yield name, HIDDEN if name in secret else format_value(value)


def change_lines(change: PlanChange) -> Iterator[list[Span]]:
    sign, style = SIGNS[change.change]
    yield [
        (f"{sign} {change.path or 'the flow'}", style),
        (f"  {change.description}" if change.description else "", "dim"),
    ]
    width = max(map(len, change.facts), default=0)
    for key, (old, new) in change.facts.items():
        shown = " → ".join("none" if run is None else truncate(" ".join(run.split()), MAX_SHOWN) for run in (old, new))
        yield [(f"    {key.ljust(width)}  ", "dim"), (shown, "")]
