"""Detection of missing limits and edges, and the worker's rules for mocks."""

import pytest

from graft.sim.flow.advice_rules import ignored_waits
from graft.sim.flow.invariants import planned_steps
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowTrial
from graft.sim.tiers import TIERS, make_tier
from graft_dsl import compile_text

REVIEW = "wait = 'approval', ask = 'Send?'"


def compiled(text):
    return compile_text(f"graft = 1\nname = 'f'\n[nodes]\n{text}")


def run(text, tier="core"):
    flow = compiled(text)
    return FlowSimulator.of(flow.plan, flow.simulation, make_tier(tier)).replay(FlowTrial(0))


@pytest.mark.parametrize("tier", TIERS)
@pytest.mark.parametrize(("limit", "rules"), [(3, []), (4, ["always"])])
def test_peak_counts_concurrent_attempts(tier, limit, rules):
    text = f"""a = {{ run = 'a', for_each = 'range(8)', max_parallel = {limit} }}
    b.run = 'b'
    [sim]
    mock = {{ a.latency = '5s', b.latency = '5s' }}
    invariant = [{{ always = "peak('a') <= 3" }}]"""
    assert [finding.rule for finding in run(text, tier).findings] == rules


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"w = {{ {REVIEW} }}\na.run = 'a'", [("a", True)]),
        ("w.sleep = '1h'\na.run = 'a'", []),
        (f"g.nodes.w = {{ {REVIEW} }}\ng.nodes.a.run = 'a'", [("g/a", True)]),
        (f"g.nodes.w = {{ {REVIEW} }}\ng.nodes.a.run = 'a'\nb = {{ run = 'b', needs = ['g'] }}", []),
        (f"w = {{ {REVIEW} }}\na.run = 'a'\nb = {{ run = 'b', needs = ['w'] }}", []),
        (f"w = {{ {REVIEW}, needs = ['b'] }}\na.run = 'a'\nb = {{ run = 'b', needs = ['a'] }}", []),
        (f"w = {{ {REVIEW} }}\na = {{ run = 'a', undo = {{ run = 'b' }} }}", []),
        (f"w = {{ {REVIEW} }}\na = {{ run = 'a', effect = 'pure' }}", []),
        (f"w = {{ {REVIEW} }}\na = {{ run = 'a', catch = [{{ on = ['*'], to = 'w' }}] }}", []),
        (f"w = {{ {REVIEW} }}\n[finally.a]\nrun = 'a'", []),
    ],
)
def test_wait_that_holds_nothing_back_gets_advice(text, expected):
    advice = ignored_waits(planned_steps(compile_text(f"[nodes]\n{text}", is_strict=False).plan))
    assert [(entry.step, entry.is_warning) for entry in advice] == expected


@pytest.mark.parametrize(
    ("mock", "error"),
    [
        ("errors = ['exit.99']", ""),
        ("errors = ['exit.98']", "exit.98"),
        ("returns = '${ params.text }'", "output_schema"),
        ("state = { total = '${ params.text }' }", "output_schema"),
    ],
)
def test_mock_is_skipped_or_rejected_like_a_real_step(mock, error):
    result = run(f"""a = {{ run = 'a', returns = 'int', skip_on = [99] }}
    [params]
    text = {{ type = 'any', default = 'many' }}
    [state]
    total = {{ type = 'int', reduce = 'add' }}
    [sim.mock.a]
    {mock}""")
    assert (result.status, result.error.partition(":")[0]) == ("failed" if error else "succeeded", error)


def test_false_result_of_a_checked_command_needs_an_operator():
    result = run("""a = { run = 'a', returns = 'bool', effect = 'once', check = { run = 'b' } }
    [sim.mock]
    a = { returns = false, errors = ['lost_reply'] }""")
    assert (result.helped, result.findings) == (("a",), ())
