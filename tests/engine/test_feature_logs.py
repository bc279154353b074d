"""Feature logs: each was recorded when its feature was added, and must replay to the same state.

The scenarios are in `tests/engine/recording.py`; their flows and logs are in `golden/features`.
"""

from __future__ import annotations

import pytest

from graft.engine.commands import COMMANDS, decode_command
from tests.support.recorded_logs import GOLDEN, read_log, replay

LOGS = GOLDEN / "features"

# log name -> (command count, final state hash)
STATES = {
    "accounting": (9, "f2e1e4acca7f83ba"),
    "anomalies": (6, "4fded0963e121212"),
    "answers": (10, "54f14674cf2e58e3"),
    "backfills": (19, "c94c9f7a06a56418"),
    "backlog": (79, "783a8538c91fd7df"),
    "cache": (15, "31149d10c1a9a2e9"),
    "carried_files": (9, "535e62e3d14b55f5"),
    "catches": (38, "8a56cf2b45a1c4a8"),  # the example `orders`, when errors matched only by name
    "claims": (7, "cf6727cec97fca5d"),
    "costs": (10, "2e5aa5a1c13a08da"),
    "deployments": (8, "750a88722aa16ea9"),
    "dismissal": (10, "9ff3f3b69d70254c"),
    "doubts": (15, "af58b3a57539833c"),
    "dynamic_schedules": (6, "e38647c5d9c30022"),
    "expiry": (22, "7e1e2cd1a30576a6"),
    "failover": (11, "2491a68330a2d12d"),
    "files": (9, "061fac133d24a49a"),
    "final_files": (13, "820510318c71d51b"),
    "handover": (15, "1d55a6f245182410"),
    "hits": (10, "b3429507645fb20a"),
    "home": (9, "f7a3590286c90932"),
    "hooks": (9, "0364b1d167728efc"),
    "jobs": (9, "a29d8bc2e547016a"),
    "joint_retries": (28, "68056e21ef281063"),
    "key_choice": (9, "84ee8db52991aa9f"),
    "late_hooks": (20, "d9123cc177033ce1"),
    "late_results": (11, "c4db17dbd7ec3e9f"),
    "log_chunks": (6, "5bdddb43ac30c47a"),
    "machines": (8, "34c78477b531bc4b"),
    "members": (19, "141e46ae1b7b64d8"),
    "merged_starts": (9, "0f7645bc9dd34de9"),
    "named_queues": (41, "e432a88242d9cdf7"),
    "orphans": (18, "a236b741abfc6b04"),
    "parking": (23, "176b95fa3ffb050c"),
    "peers": (10, "eb8a2e0ff5712ce7"),
    "predictions": (10, "da50b30cbb3a89d7"),
    "queue_pauses": (37, "61bc6dbb320e9f50"),
    "quorum": (11, "c87f9387b26aefd9"),
    "ramps": (39, "f97ae8cb8fb05d22"),
    "reclaims": (13, "45df8047518a7645"),
    "releases": (20, "63c27429e80221bd"),
    "schedules": (16, "6ac1c97b143c8763"),
    "standbys": (7, "1952549c214ef968"),
    "state": (8, "2c4ab86814a3a316"),
    "streams": (8, "9a26623896ea72a8"),
    "task_runs": (11, "b9da74f55991c3ef"),
    "threads": (10, "22865f0587afdd6f"),
    "together": (14, "c47b41484a6f6374"),
    "tokens": (5, "bcfa7ccd69fed622"),
    "trigger_slots": (22, "31d9ac440bfa1dc1"),
    "triggers": (20, "c4604f317db42751"),
    "upgrade": (10, "e78ec3a363ef8e60"),
}


def test_every_feature_has_a_log() -> None:
    assert {path.stem for path in LOGS.glob("*.log")} == STATES.keys()
    assert {path.stem for path in LOGS.glob("*.toml")} <= STATES.keys()


@pytest.mark.parametrize("name", STATES)
def test_feature_log_replays_to_recorded_state(name: str) -> None:
    assert replay(read_log(LOGS / f"{name}.log")) == STATES[name]


def test_every_command_is_in_a_log() -> None:
    """A new command needs a scenario, or its behaviour could change unnoticed."""
    recorded = {type(decode_command(data)) for path in GOLDEN.glob("*/*.log") for data in read_log(path)}
    assert [command.__name__ for command in COMMANDS if command not in recorded] == []
