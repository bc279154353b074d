"""The alerts, checked by promtool and evaluated on synthetic series."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.support.programs import find_program

RULES = Path(__file__).parents[3] / "examples/deploy/monitoring/alerts.yaml"
MINUTES = 26 * 60  # longer than any rule's range


def member(instance, minutes=MINUTES, *, leads=0, is_voter=1):
    """Return the series of a member that is scraped from the start, and then disappears."""
    values = {
        "up": 1,
        "graft_info": 1,
        "graft_raft_leads": leads,
        "graft_raft_voters": 3,
        "graft_raft_is_voter": is_voter,
    }
    return {
        f'{name}{{job="graft",instance="{instance}"}}': f"{value}x{minutes} stale" for name, value in values.items()
    }


def down(instance, job="graft"):
    return {f'up{{job="{job}",instance="{instance}"}}': f"_x11 0x{MINUTES}"}


def blocked(reason, values, flow="order"):
    return {f'graft_steps_blocked{{job="graft",flow="{flow}",reason="{reason}"}}': values}


def queue_age(values, instance="a"):
    return {f'graft_queue_age_seconds{{job="graft",flow="order",instance="{instance}"}}': values}


def store(percent, *, removes_early=0, rejected="0x60"):
    values = {
        "graft_store_used_bytes": f"{percent}x60",
        "graft_store_quota_bytes": "100x60",
        "graft_store_removes_early": f"{removes_early}x60",
        "graft_starts_rejected_total": rejected,
    }
    return {f'{name}{{job="graft",instance="a"}}': series for name, series in values.items()}


def lagging(*, is_connected):
    values = {"graft_raft_follower_lag_entries": 20_000, "graft_peer_connected": int(is_connected)}
    return {f'{name}{{job="graft",instance="a",peer="w"}}': f"{value}x60" for name, value in values.items()}


def denials(values, instance="a"):
    return {f'graft_denials_total{{job="graft",instance="{instance}"}}': values}


def rejected_list(values):
    return {'graft_revocation_list_rejected{job="graft",instance="a"}': values}


TWO = member("a", leads=1) | member("b")
THREE = TWO | member("c")
PARKED_RUN = blocked("parked", "1x60") | {'graft_runs_parked{job="graft",flow="order"}': "1x60"}
NONE = member("a", 10, leads=1) | member("b", 10) | member("c", 10)
SCENARIOS = {
    "a worker is scaled away": (THREE | member("w", 10, is_voter=0) | down("x", "other"), 30, []),
    "its lag grows meanwhile": (THREE | lagging(is_connected=False), 30, []),
    "a connected follower lags": (THREE | lagging(is_connected=True), 30, ["FollowerLagging"]),
    "a voter runs an older release": (TWO | {'graft_raft_leads{job="graft",instance="c"}': "0x60"}, 30, []),
    "a pod crashes at a new address": (TWO | member("c", 10) | down("new"), 30, ["MemberDown", "VoterMissing"]),
    "it is still down a day later": (TWO | member("c", 10) | down("new"), MINUTES, ["MemberDown", "VoterMissing"]),
    "a pod is pending": (TWO | member("c", 10) | member("w", is_voter=0), 30, ["VoterMissing"]),
    "every pod crashes": (NONE | down("new"), 30, ["MemberDown", "MetricsAbsent", "QuorumLost"]),
    "no pod is back a day later": (NONE, MINUTES, ["MetricsAbsent"]),
    "an app has no worker": (THREE | blocked("no_worker", "1x60"), 30, ["StepsWithoutWorker"]),
    "its workers restart": (THREE | blocked("no_worker", "_x30 1 stale"), 30, []),
    "a queue stalls": (THREE | queue_age("0+60x60"), 30, ["BacklogOld"]),
    "only a lagging member sees a queue": (THREE | queue_age("0+60x60") | queue_age("0x60", "b"), 30, []),
    "a store fills up": (THREE | store(81), 30, ["StoreNearlyFull"]),
    "early removal makes space": (THREE | store(85, removes_early=1), 30, []),
    "early removal falls behind": (THREE | store(89, removes_early=1), 30, ["StoreNearlyFull"]),
    "a start is rejected": (THREE | store(50, rejected="0x27 1x30"), 30, ["StartsRejected"]),
    "starts are accepted again": (THREE | store(50, rejected="0x5 1x50"), 30, []),
    "denials burst across members": (THREE | denials("0x27 60x30") | denials("0x27 60x30", "b"), 30, ["DenialsBurst"]),
    "denials trickle": (THREE | denials("0+10x60"), 30, []),
    "denials stop and the member restarts": (THREE | denials("0x5 500x21 0x30"), 30, []),
    "a revocation list is rejected": (THREE | rejected_list("0x10 1x50"), 30, ["RevocationListRejected"]),
    "a list is read while it is written": (THREE | rejected_list("0x29 1 0x30"), 30, []),
    "a run is parked": (THREE | PARKED_RUN, 30, ["RunsParked"]),
    "a step of another flow is parked too": (
        THREE | PARKED_RUN | blocked("parked", "1x60", "other"),
        30,
        ["RunsParked", "StepsParked"],
    ),
}


def test_the_rules_are_valid():
    subprocess.run([find_program("promtool"), "check", "rules", "--lint-fatal", RULES], check=True)


def test_the_queries_of_the_dashboard_are_valid(tmp_path):
    dashboard = json.loads(RULES.with_name("dashboard.json").read_text().replace("$__rate_interval", "5m"))
    rules = [{"record": f"panel_{panel['id']}", "expr": panel["targets"][0]["expr"]} for panel in dashboard["panels"]]
    (tmp_path / "rules.json").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    subprocess.run([find_program("promtool"), "check", "rules", "--lint-fatal", tmp_path / "rules.json"], check=True)


@pytest.mark.parametrize(
    ("series", "minute", "alerts"),
    [
        pytest.param(*case, id=name, marks=() if "denials" in name or "revocation" in name else pytest.mark.release)
        for name, case in SCENARIOS.items()
    ],
)
def test_exactly_the_expected_alerts_fire(tmp_path, series, minute, alerts):
    check = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{minute}m",
        "exp_samples": [{"labels": f'{{alertname="Graft{alert}"}}', "value": 1} for alert in alerts],
    }
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}
    suite = {"rule_files": [str(RULES)], "evaluation_interval": "5m", "tests": [test]}
    (tmp_path / "suite.json").write_text(json.dumps(suite))
    subprocess.run([find_program("promtool"), "test", "rules", tmp_path / "suite.json"], check=True)
