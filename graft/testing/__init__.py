"""Tools for testing flows.

`play` runs a flow in memory with mocks, and with a `Signal`, a `Request` or an `Approval` for each wait. `@simulate`
runs it on a simulated cluster with fault injection, and `fault_plans` lets Hypothesis choose the faults. `StepEffect`
and `Declined` support models of external services, and `plan_text` supports snapshot tests. The pytest plugin collects
`*.flowtest.toml` files. `ExecutorContract` tests executor plug-ins, and `TransportContract` custom transports.
`EnqueuedCall` is what `App.enqueued` lists.

Names are loaded lazily, because pytest imports this package wherever Graft is installed.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

import graft.testing.inherited  # noqa: F401 - under pytest, this copies the environment before `conftest.py` runs

if TYPE_CHECKING:
    from graft.sim.flow.cooperation.interaction import Reply
    from graft.sim.flow.models import Declined, StepEffect
    from graft.sim.flow.runs import RunReport
    from graft.sim.flow.world import FlowResult
    from graft.testing.executor_contract import ExecutorContract
    from graft.testing.mock_runs import PlayedRun, play
    from graft.testing.plan_snapshots import plan_text
    from graft.testing.plans import FaultPlan, fault_plans
    from graft.testing.simulation import simulate
    from graft.testing.transport_contract import TransportContract
    from graft.use_cases.app_testing.enqueued_calls import EnqueuedCall
    from graft.use_cases.simulation.other_flows import OtherRun
    from graft.use_cases.simulation.played_runs import StepCall
    from graft.use_cases.simulation.scripted_answers import Approval, Request, Signal

_MODULES = {
    "Approval": "graft.use_cases.simulation.scripted_answers",
    "Declined": "graft.sim.flow.models",
    "EnqueuedCall": "graft.use_cases.app_testing.enqueued_calls",
    "ExecutorContract": "graft.testing.executor_contract",
    "FaultPlan": "graft.testing.plans",
    "FlowResult": "graft.sim.flow.world",
    "OtherRun": "graft.use_cases.simulation.other_flows",
    "PlayedRun": "graft.testing.mock_runs",
    "Reply": "graft.sim.flow.cooperation.interaction",
    "Request": "graft.use_cases.simulation.scripted_answers",
    "RunReport": "graft.sim.flow.runs",
    "Signal": "graft.use_cases.simulation.scripted_answers",
    "StepCall": "graft.use_cases.simulation.played_runs",
    "StepEffect": "graft.sim.flow.models",
    "TransportContract": "graft.testing.transport_contract",
    "fault_plans": "graft.testing.plans",
    "plan_text": "graft.testing.plan_snapshots",
    "play": "graft.testing.mock_runs",
    "simulate": "graft.testing.simulation",
}

__all__ = [
    "Approval",
    "Declined",
    "EnqueuedCall",
    "ExecutorContract",
    "FaultPlan",
    "FlowResult",
    "OtherRun",
    "PlayedRun",
    "Reply",
    "Request",
    "RunReport",
    "Signal",
    "StepCall",
    "StepEffect",
    "TransportContract",
    "fault_plans",
    "plan_text",
    "play",
    "simulate",
]


def __getattr__(name: str) -> Any:
    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from graft.platform.windows import importing_posix_code

    with importing_posix_code():
        return getattr(import_module(module), name)
