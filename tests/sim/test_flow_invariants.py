"""Invariants mean what they appear to mean, and those that test nothing are reported."""

import json

import pytest

from graft.errors import InvalidFlow
from graft.sim.flow.exploration import named_trial
from graft.sim.flow.sweep import FlowSweep
from graft.sim.tiers import TIERS
from graft.testing import play, simulate
from graft.testing.simulation import TestedFlow

CHARGE = "[nodes.charge]\nrun = 'charge'\nretry = { attempts = 3 }\n"
MAPPED = CHARGE + "for_each = [1, 2]\nmax_parallel = 1\n"
GROUP = "[nodes.g]\nfor_each = [1, 2]\n[nodes.g.nodes.a]\nrun = 'a'\nwhen = '${ item == 1 }'\n"
NEVER = CHARGE + "[params.go]\ndefault = false\n[nodes.ship]\nrun = 'ship'\nwhen = '${ params.go }'\n"
REVIEW = "[nodes.publish]\nneeds = ['review']\nrun = 'publish'\n[nodes.review]\ntimeout = '2d'\n"
APPROVAL = REVIEW + "wait = 'approval'\nask = 'Ship it?'\n"
WIRE = "[nodes.wire]\nrun = 'wire'\neffect = 'once'\n"


@pytest.fixture
def prepare(tmp_path):
    def prepare(text, tier="core", unattended=False, **invariants):
        rules = "".join(f"\n[[sim.invariant]]\n{kind} = {json.dumps(rule)}" for kind, rule in invariants.items())
        (tmp_path / "flow.toml").write_text(text + rules)
        return TestedFlow.of(tmp_path / "flow.toml", 1, (), tier, unattended=unattended).simulator

    return prepare


def inject(simulator, *faults):
    return simulator.replay(named_trial(simulator, frozenset(faults)))


def gaps(simulator, result):
    sweep = FlowSweep()
    sweep.add(result)
    return [
        f"{gap.text}; {gap.hint}" for gap in simulator.coverage_report(sweep).gaps if gap.kind in ("invariant", "model")
    ]


@pytest.mark.parametrize("tier", TIERS)
def test_effects_counts_repeats_and_count_does_not(prepare, tier):
    simulator = prepare(CHARGE, tier, always="effects('charge') <= count('charge')")
    (finding,) = inject(simulator, "charge:lost_reply").findings
    assert finding.values == (("effects('charge')", "2"), ("count('charge')", "1"))
    assert 'effect = "once"' in finding.hint


def test_operands_include_their_sources_and_missing_values(prepare):
    rule = "len([m for m in world.mail.sent if m.step != '']) == default(outputs.n, 0)"
    (finding,) = prepare(CHARGE + "[outputs]\nn = 1\n[sim.mock.charge]\nmodel = 'mail'", always=rule).baseline.findings
    assert dict(finding.values) == {
        "len([m for m in world.mail.sent if m.step != ''])": "1",
        "world.mail.sent": '[{"data": {}, "step": "charge"}]',
        "default(outputs.n, 0)": "0",
        "outputs.n": "(missing)",
    }


@pytest.mark.parametrize("tier", TIERS)
@pytest.mark.parametrize("flow", [APPROVAL, REVIEW + "wait = 'signal'\nsignal = 'go'\n"], ids=["approval", "signal"])
def test_answer_takes_effect_before_the_next_step_starts(prepare, flow, tier):
    always = "order('review', 'publish') and (attempts('publish') == 0 or status('review') == 'succeeded')"
    at_end = "run.status != 'succeeded' or count('review') == effects('review') == attempts('review') == 1"
    simulator = prepare(flow, tier, always=always, at_end=at_end)
    assert gaps(simulator, simulator.baseline) == []
    assert [finding for seed in range(4) for finding in simulator.run_seed(seed).findings] == []


@pytest.mark.parametrize("failure", ["no_answer", "rejected"])
def test_timeout_and_rejection_are_not_approvals(prepare, failure):
    flow = (
        APPROVAL.replace("run =", "join = 'all_done'\nrun =") + "on_timeout = { value = {} }\non_failure = 'continue'\n"
    )
    simulator = prepare(f"{flow}[sim.mock.review]\nfails = {{ {failure} = 1.0 }}", always="order('review', 'publish')")
    (finding,) = simulator.run_seed(0, frozenset({"review#1"})).findings
    assert dict(finding.values) == {"count('review')": "0", "count('publish')": "1"}


def test_play_counts_mapped_approvals(tmp_path):
    (tmp_path / "flow.toml").write_text(APPROVAL + "for_each = [1, 2]")
    run = play(tmp_path / "flow.toml")
    assert (run.count("review"), run.effects("review"), run.in_order("review", "publish")) == (2, 2, True)


def test_status_of_groups_items_undos_and_hooks(prepare):
    flow = GROUP + "undo = { run = 'b' }\n[nodes.z]\nneeds = ['g']\nrun = 'z'\n[on.failure]\nrun = 'c'"
    rule = "[status('g'), status('g/a'), status('z'), status('g/a.undo'), status('on.failure')] == []"
    simulator = prepare(flow, at_end=rule)
    passed, failed = (
        json.loads(run.findings[0].values[0][1]) for run in (simulator.baseline, inject(simulator, "z:step_error"))
    )
    assert passed == ["succeeded", "skipped", "succeeded", "pending", "pending"]
    assert failed == ["succeeded", "skipped", "failed", "skipped", "succeeded"]


def test_transient_status_is_observed(prepare):
    simulator = prepare(CHARGE, always="status('charge') != 'backing_off'")
    assert not simulator.baseline.findings
    assert inject(simulator, "charge:lost_reply").findings


def test_misspelled_status_is_rejected(prepare):
    with pytest.raises(InvalidFlow):
        prepare(CHARGE, always="status('charge') != 'faild'")


@pytest.mark.parametrize(
    ("flow", "rule", "expected"),
    [
        (CHARGE, "count('charge') <= 1", "cannot fail; `count` ignores repeats"),
        (CHARGE, "count('charge') in [0, 1]", "cannot fail"),
        (CHARGE, "attempts('charge') < 9 and not count('charge') > 1", "`not count('charge') > 1` in the invariant"),
        (CHARGE + "undo.run = 'x'", "count('charge') - count('charge.undo') < 2", "cannot fail"),
        (GROUP, "count('g') == 0", "use status('g')"),
        (CHARGE, "effects('charge') <= 1", ""),
        (CHARGE, "count('charge') == 1", ""),
        (MAPPED, "count('charge') <= 2", ""),
        (GROUP, "count('g/a') <= 1", ""),
        (CHARGE + "[sim]\nruns = [{}, {}]", "count('charge') <= 1", ""),
        (NEVER, "effects('ship') <= 1", "never exercised: `ship` never started"),
        (NEVER, "order('charge', 'ship')", "`ship` never took effect"),
        (NEVER + "[sim.mock.ship]\nmodel = 'mail'", "len(world.mail.sent) <= 1", "`mail` was never called"),
        (
            CHARGE + "[sim.mock.charge]\nmodel = 'payments'",
            "all([r.id != '' for r in world.payments.refunds])",
            "always empty",
        ),
        (CHARGE, "run.status == 'succeeded' or count('charge') == 0", "`run.status == 'succeeded'` was always true"),
        (MAPPED, "not overlap('charge', 'item')", "two concurrent runs or items with the same `item`"),
        (MAPPED, "not overlap('charge')", ""),
    ],
)
def test_vacuous_invariants_are_gaps(prepare, flow, rule, expected):
    simulator = prepare(flow, at_end=rule)
    reported = gaps(simulator, simulator.baseline)
    assert [expected in gap for gap in reported] == [True] * bool(expected), reported


def saga(undo, node="", mock=""):
    return f"""
        [nodes.charge]
        http = {{ method = "POST", url = "https://bank.test/carts/c7/charges", json = {{ cents = 5, order = "o1" }} }}
        undo = {{ {undo} }}
        {node}
        [nodes.ship]
        needs = ["charge"]
        run = "ship"
        [sim.mock.charge]
        model = "payments"
        {mock}
    """


def refund(fields="json = {}", path="refunds"):
    return f'http = {{ method = "POST", url = "https://bank.test/{path}", {fields} }}'


BY_ID = refund("json.charge = '${ charge.out.id }'")


@pytest.mark.parametrize(
    ("flow", "remaining"),
    [
        (saga(BY_ID), 0),
        (saga(BY_ID, mock="returns.id = 'pi_9'"), 0),
        (saga(BY_ID, node="for_each = [1, 2]"), 0),
        (saga(BY_ID, node="for_each = [1, 2]", mock="returns.id = 'pi_${ item }'"), 0),
        (saga(refund("json.of = '${ charge.out.receipt }'")), 0),
        (saga(refund(path="charges/${ charge.out.id }/refund")), 0),
        (saga(refund(path="carts/c7/refunds")), 0),
        (saga(refund("query.key = '${ charge.key }'"), node="for_each = ['é', 'b']"), 0),
        (saga(refund("headers.Original = '${ charge.key }'")), 0),
        (saga(refund("json.order = 'o1'")), 0),
        (saga("exec = ['refund', '${ charge.key }']"), 0),
        (saga(refund("json = { charge = 'wrong', order = 'o1' }")), 1),
        (saga(refund("json.cents = 5")), 1),
        (saga(refund(path="charges/ch_12/refund")), 1),
        (saga(refund("json.charge = 'ch_1'"), node="for_each = [1, 2]"), 1),
        (saga("run = 'refund', env.CHARGE = 'wrong'"), 1),
    ],
    ids=lambda value: "flow" if isinstance(value, str) else None,
)
def test_model_refunds_only_what_the_undo_identifies(prepare, flow, remaining):
    simulator = prepare(flow)
    result = inject(simulator, "ship:step_error")
    assert len(result.world["payments"]["charges"]) == remaining
    assert [finding.rule for finding in result.findings] == ["wrong_undo"] * remaining
    assert gaps(simulator, result) == []


def test_undo_inside_a_group_is_counted_and_reaches_its_model(prepare):
    flow = saga(BY_ID, mock="returns.id = 'pi_9'").replace("nodes.charge", "nodes.g.nodes.charge")
    flow = flow.replace('["charge"]', '["g"]').replace("mock.charge", "mock.'g/charge'")
    simulator = prepare(flow, at_end="count('g/charge.undo') == len(world.payments.refunds) == 1")
    assert inject(simulator, "ship:step_error").findings == ()


def test_opaque_undo_is_trusted_and_reported(prepare):
    simulator = prepare(saga("run = 'refund'"))
    result = inject(simulator, "ship:step_error")
    assert (result.findings, result.world["payments"]["charges"]) == ((), [])
    assert "was assumed to undo the right effect" in gaps(simulator, result)[0]


@pytest.mark.parametrize("tier", TIERS)
@pytest.mark.parametrize(("value", "rule"), [("charge.out.id", "no_end"), ('default(charge.out.id, "")', "wrong_undo")])
def test_undo_cannot_rely_on_a_lost_response(prepare, tier, value, rule):
    (finding,) = inject(prepare(saga(refund(f"json.charge = '${{ {value} }}'")), tier), "charge:lost_reply").findings
    assert finding.key == (rule, "charge.undo")
    assert "${ charge.key }" in finding.hint


@pytest.mark.parametrize("tier", TIERS)
def test_uncertain_step_needs_an_operator_or_a_check(prepare, tier):
    attended = inject(prepare(WIRE, tier), "wire:lost_reply")
    assert "an operator resolves `wire`: it took effect" in [line.text for line in attended.story]
    assert not attended.findings
    (finding,) = inject(prepare(WIRE, tier, unattended=True), "wire:lost_reply").findings
    assert "without an operator: `wire` is uncertain" in finding.text
    assert (
        inject(prepare(WIRE + "check.run = 'c'\n" + APPROVAL, tier, unattended=True), "wire:lost_reply").status
        == "succeeded"
    )


def test_replay_command_stays_unattended(tmp_path):
    (tmp_path / "flow.toml").write_text(WIRE)
    with pytest.raises(AssertionError, match=r"graft sim .* --unattended"):
        simulate(tmp_path / "flow.toml", explore=True, faults=["lost_reply"], unattended=True).play()
