"""The explanation of a run that fails, or does nothing, on invented values.

The simulator invents the results of mocked steps, the data of signals and requests, and required params. A correct flow
may fail on such a value, so that failure is a request for input and not a finding. A faulty flow may also pass on one,
as when an invented id matches no row.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from graft.errors import UsageError
from graft.formatting import join_names
from graft.plan.sim_settings import mock_table
from graft.sim.flow.coverage import Gap
from graft.sim.flow.mock_values import is_unconstrained
from graft.sim.flow.review.records import FLOW_FUNCTION, Tip
from graft.sim.flow.start_up_clock import clock_hints
from graft.sim.flow.steps import known_name, task_name
from graft.sim.flow.world import FlowResult, Scenario

MAX_NAMED: Final = 3  # of the invented values
_UNRESTORABLE: Final = re.compile(r"python\.TypeError: (argument|cannot restore) ")


def explain_failure(scenario: Scenario, result: FlowResult) -> UsageError:
    """Return the error for a run that has failed without faults."""
    summary, hints = describe_failure(scenario, result)
    # The sweep of a whole app accepts neither option.
    command = "graft sim MODULE:APP.NAME" if scenario.simulation.app else "graft sim"
    hints.append(f"add `--seed 0 --only none` to `{command}` to see the trace")
    return UsageError(summary, hint="\n".join(hints))


def describe_failure(scenario: Scenario, result: FlowResult) -> tuple[str, list[str]]:
    """Return a summary of a failed run, and hints that name its invented values and say how to supply them."""
    steps = _invented_results(scenario, result)[:MAX_NAMED]
    params = invented_params(scenario)[:MAX_NAMED]
    subjects = [result.coverage.invented[name] for name in steps] + [f"the param `{name}`" for name in params]
    # Under `--real`, the kernel denies some effects of a flow's function for which a worker only warns.
    tips = (tip for tip in result.remarks if isinstance(tip, Tip) and tip.rule == FLOW_FUNCTION)
    hints = [*(f"{tip.message}; {tip.fix}" for tip in tips), *_hints(scenario, result, steps, params), *clock_hints()]
    if not subjects:
        return f"the run fails even without faults: {result.error}", hints
    summary = f"the run fails even without faults, on invented values: {result.error}"
    return summary, [f"the flow may be correct, because the simulator has invented {join_names(subjects)}", *hints]


def unmatched_params_gap(step: str, params: Sequence[str]) -> Gap:
    """Return the gap of a step that has used a database and made no known change, given the invented `params`."""
    subjects = join_names([f"the param `{name}`" for name in params[:MAX_NAMED]])
    text = f"`{step}` used a database, but no change was traced to it, and the simulator has invented {subjects}"
    hint = f'create its rows: [sim] setup = "MODULE:FUNCTION"\nand set params to match: {_params_setting(params)}'
    return Gap("real", step, text, hint)


def _params_setting(names: Sequence[str]) -> str:
    entries = ", ".join(f"{name} = …" for name in names)
    return f"[sim] params = {{ {entries} }}"


def _hints(scenario: Scenario, result: FlowResult, steps: Sequence[str], params: Sequence[str]) -> Iterator[str]:
    gaps = sorted(result.coverage.gaps, key=lambda gap: gap.text)
    for name in steps:
        if name in result.coverage.unrunnable:
            yield from (f"{gap.text}\n{gap.hint}" for gap in gaps if gap.subject == name)
        yield f"supply {result.coverage.invented[name]}: {mock_table(name)} returns = …"
    if result.coverage.real and _UNRESTORABLE.match(result.error):
        started = (known_name(path, scenario.simulation.results) for path in result.course.steps)
        if mocked := [name for name in started if name not in result.coverage.real]:
            yield f"a value such as a DataFrame must come from a real task: {mock_table(mocked[-1])} real = true"
    if params or " in `params." in result.error:
        yield f"set the params: {_params_setting(params or ['NAME'])}"
    for name in sorted(result.coverage.raised):
        yield f"give `{name}` its input with [sim] params or setup, or mock it: {mock_table(name)} real = false"
    yield from (f"{gap.text}: {gap.hint}" for gap in gaps if gap.kind in ("run", "signal"))


def _invented_results(scenario: Scenario, result: FlowResult) -> list[str]:
    """Return the steps that got an invented value. Those without a precise type come first, and then the latest."""
    names = [name for name in reversed(result.coverage.invented) if task_name(name) == name]
    if scenario.program is None:
        return sorted(names, key=lambda name: not is_unconstrained(scenario.simulation.results.get(name)))
    untyped = scenario.program.untyped
    return sorted(names, key=lambda name: name not in untyped)


def invented_params(scenario: Scenario) -> list[str]:
    """Return the required params that the user has not set."""
    flow = scenario.cluster.graph.plan.root
    simulation = scenario.simulation
    given = set(simulation.params) - scenario.example_params
    given.update(*(run.params for run in simulation.runs))
    return [param.name for param in flow.params if param.is_required and param.name not in given]
