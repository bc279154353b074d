"""A restored directory repeats no `once` effect, and its inbox lists what an operator has to decide."""

import json
from contextlib import closing
from pathlib import Path

import pytest
import trio

from graft.api.access import token_id
from graft.engine.commands import FLOOR_VERSION
from graft.engine.driver.state.view import StateView
from graft.member.embedded.engine import open_embedded
from graft.member.embedded.socket import open_socket
from graft.member.server.restore import restore
from graft.raft.driver.bootstrap import version_at
from graft.service.maintenance.backup_format import is_encrypted_backup
from graft.storage.reader import open_reader
from graft.use_cases.connections.location import Location
from graft.web.backends.directory import DirectoryBackend
from tests.compatibility.releases import RELEASES, unpack_fixture
from tests.support.forking import graft_command

REVIEW = """
graft = 1
name = "pay"
nodes.review.wait = "approval"
"""
ONCE = """
effect = "once"
output = "none"
run = 'echo "$GRAFT_IDEMPOTENCY_KEY" >> ledger'
"""
CHECKED = ONCE + """check_delay = "0s"\ncheck.run = 'grep -qxF "$GRAFT_IDEMPOTENCY_KEY" ledger'\n"""
CHARGE = '[nodes.charge]\nneeds = ["review"]'
SAGA = f"{REVIEW}{CHARGE}{CHECKED}undo.run = 'echo refund >> ledger'\n"
SCHEDULED = """
graft = 1
name = "nightly"
schedules = [{ cron = "0 0 1 1 *", catch_up = "all" }]
triggers = [{ flow = "pay" }]
nodes.a.value = 1
"""


@pytest.fixture
def back_up(graft, write, tmp_path):
    """Back up a run that waits for its approval, and then let it finish. Return a reader of the ledger."""

    def back_up(flow, *flags):
        write("flow.toml", flow)
        write("ledger", "")
        assert graft("run", "flow.toml", "--id", "r", *flags).code == 3
        assert graft("backup", "b").code == graft("approve", "r/review", *flags).code == 0
        return lambda: (tmp_path / "ledger").read_text().split()

    return back_up


def records(graft, *words):
    return [json.loads(line) for line in graft(*words, "--json", "--data", "new").out.splitlines()]


def test_checks_find_the_effects_that_happened_after_the_backup(graft, write, back_up):
    write("child.toml", f'graft = 1\nname = "child"\n[nodes.ship]{CHECKED}')
    child = '[nodes.child]\nneeds = ["charge"]\nflow = "child.toml"\n'
    ledger = back_up(f"{REVIEW}{CHARGE}\nfor_each = [1, 2]{CHECKED}{child}")
    before = ledger()
    assert "`once` steps are uncertain" in graft("restore", "b", "new").err
    assert graft("approve", "r/review", "--data", "new").code == 0
    assert (len(before), ledger()) == (3, before)
    assert graft("doctor", "new").code == 0


def test_a_step_without_a_check_waits_in_the_inbox_of_an_encrypted_restore(graft, write, back_up, monkeypatch):
    write("master.key", "ab" * 32)
    Path("master.key").chmod(0o600)
    monkeypatch.setenv("GRAFT_ENCRYPTION__KEY_FILE", str(Path("master.key").absolute()))
    ledger = back_up(REVIEW + CHARGE + ONCE)
    assert is_encrypted_backup(Path("b"))
    graft("restore", "b", "new")
    assert graft("approve", "r/review", "--data", "new").code == 7
    assert "before the restore or forced failover\n  graft resolve r/charge" in graft("inbox", "--data", "new").out
    assert graft("resolve", "r/charge", "--did", "--data", "new").code == 0
    assert ledger() == ["r:charge"]


@pytest.mark.parametrize("flags", [["--assume-current"], []])
def test_the_protection_can_be_turned_off(graft, back_up, monkeypatch, flags):
    ledger = back_up(SAGA)
    monkeypatch.setenv("GRAFT_RESTORE_ASSUME_CURRENT", "0" if flags else "1")
    assert "will run again" in graft("restore", "b", "new", *flags).err
    assert graft("approve", "r/review", "--data", "new").code == 0
    assert ledger() == ["r:charge"] * 2


def test_a_saga_waits_for_its_review(graft, back_up):
    red = ("--namespace", "red")
    ledger = back_up(SAGA, *red)
    assert json.loads(graft("restore", "b", "new", "--json").out)["paused_runs"] == 1
    assert records(graft, "inbox") == []
    assert [item["kind"] for item in records(graft, "inbox", *red)] == ["approval", "paused"]
    inbox = graft("inbox", "--data", "new", *red).out
    assert "graft resume r --data new --namespace red\n  graft cancel r --data new --namespace red\n" in inbox
    (run,) = records(graft, "runs", "--waiting", *red)
    assert all(text in run["waiting"] for text in ("undone", "`graft unpause`", "`graft cancel`", "review"))
    assert "`graft cancel RUN`" in graft("runs", "--waiting", "--data", "new", *red).err
    assert "in red: 1 paused run" in graft("failover", "--resume", "--data", "new").out
    assert "still paused" in graft("approve", "r/review", "--data", "new", *red).err
    resumed = graft("resume", "r", "--data", "new", *red)
    assert resumed.code == 0
    assert "it was paused by a restore or forced failover" in resumed.err
    assert (len(ledger()), records(graft, "inbox", *red)) == (1, [])


def test_schedules_and_triggers_are_paused_until_they_are_resumed_without_a_server(graft, write):
    write("nightly.toml", SCHEDULED)
    assert graft("deploy", "nightly.toml").code == graft("backup", "b").code == 0
    assert "1 schedule and 1 trigger" in graft("restore", "b", "new").err
    items = records(graft, "inbox")
    assert [(item["kind"], item["name"]) for item in items] == [("schedule", "nightly"), ("trigger", "nightly")]
    assert records(graft, "inbox", "--namespace", "red") == []
    assert "graft failover --resume --data new\n" in graft("inbox", "--data", "new").out
    assert "`graft inbox --data new`" in graft("runs", "--waiting", "--data", "new").err
    assert graft("failover", "--resume", "--data", "new").out.startswith("resumed schedules: 1, triggers: 1")
    assert records(graft, "inbox") == []


@pytest.mark.release
def test_the_owner_of_the_directory_resumes_schedules(graft, write):
    async def resume_through_owner():
        async with open_embedded(Path("new")) as engine, open_socket(engine, Path("new")):
            result = await trio.run_process(
                [*graft_command(), "failover", "--resume", "--data", "new"], capture_stdout=True
            )
            assert result.stdout.startswith(b"resumed schedules: 1, triggers: 1")

    write("nightly.toml", SCHEDULED)
    assert graft("deploy", "nightly.toml").code == graft("backup", "b").code == 0
    restore(Path("b"), Path("new"))
    trio.run(resume_through_owner)
    assert records(graft, "inbox") == []


@pytest.mark.parametrize("release", RELEASES[:2])
def test_a_backup_of_an_earlier_release_is_protected_at_a_version_that_supports_it(release, tmp_path):
    unpack_fixture(release, tmp_path)
    assert restore(tmp_path / "backup", tmp_path / "new").protection.live_runs == 2
    with closing(open_reader(tmp_path / "new")) as store:
        assert (StateView(store).meta().failovers, version_at(store, store.applied())) == (
            1,
            FLOOR_VERSION,
        )


def test_a_restore_that_stops_before_the_protection_leaves_no_directory(graft, back_up, monkeypatch, tmp_path):
    def fail(*arguments):
        raise OSError(28, "No space left on device")

    back_up(SAGA)
    monkeypatch.setattr("graft.engine.Engine.drain", fail)
    assert graft("restore", "b", "new").code != 0
    assert not list(tmp_path.glob("new*"))


def test_a_signal_that_may_have_been_lost_is_in_the_inbox(graft, write):
    write("flow.toml", f'graft = 1\nname = "pay"\nnodes.review = {{ wait = "signal", timeout = "1h" }}\n{CHARGE}{ONCE}')
    assert graft("run", "flow.toml", "--id", "r").code == 3
    assert graft("backup", "b").code == graft("restore", "b", "new").code == 0
    assert graft("inbox", "--json").out == ""
    assert [(item["kind"], item["until"]) for item in records(graft, "inbox")] == [("signal", None)]
    assert "\n  graft signal r review --data new" in graft("inbox", "--data", "new").out
    assert graft("resume", "r", "--data", "new").code == 3
    assert records(graft, "inbox")[0]["until"] is not None


def test_a_failed_run_reports_the_steps_that_may_have_run(graft, back_up):
    back_up(REVIEW + CHARGE + ONCE)
    graft("restore", "b", "new")
    warning = "may have run before the restore"
    assert warning in graft("reject", "r/review", "--data", "new").err
    assert warning in graft("show", "r", "--data", "new").out


@pytest.mark.parametrize(
    ("tail", "returns"), [("", ""), ('returns = "string"', "string"), ('[outputs]\nreceipt = "${ charge.out }"', "any")]
)
def test_resolving_without_an_expected_result_warns(graft, back_up, tail, returns):
    back_up(f"{REVIEW}{CHARGE}\neffect = 'once'\nrun = 'echo receipt'\n{tail}")
    graft("restore", "b", "new")
    graft("approve", "r/review", "--data", "new")
    assert records(graft, "inbox")[0]["returns"] == returns
    assert ("--did --result JSON" in graft("inbox", "--data", "new").out) == bool(returns)
    resolved = graft("resolve", "r/charge", "--did", "--data", "new")
    assert (resolved.code, "--result" in resolved.err) == (0, bool(returns))


def test_a_restore_ends_sessions_and_suspends_tokens_until_they_are_reviewed(graft, tmp_path):
    async def open_session():
        async with open_embedded(tmp_path / ".graft") as engine:
            return (await engine.token_operations.open_session("ann", ["operator"], 3600)).secret

    async def find_accepted(data):
        ids = {name: token_id(secret) for name, secret in secrets.items()}
        backend = DirectoryBackend(Location(data=data), print)
        by_ui = {name for name, id in ids.items() if await backend.find_token(id, True)}
        async with open_embedded(tmp_path / data) as engine:
            assert {name for name, id in ids.items() if engine.token_operations.find(id)} == by_ui
        return by_ui

    secrets = {name: graft("token", "create", name).out.strip() for name in ("ci", "leaked", "reports")}
    secrets["session"] = trio.run(open_session)
    assert graft("backup", "b").code == graft("token", "revoke", "leaked").code == 0
    assert "suspended 3 API tokens" in graft("restore", "b", "new").err
    assert trio.run(find_accepted, "new") == set()
    assert graft("token", "ls", "--data", "new").out.count("suspended") == 3
    assert records(graft, "token", "ls", "--sessions") == []

    assert graft("token", "resume", "--data", "new").code == 2
    assert graft("token", "resume", "ci", "--data", "new").code == 0
    assert trio.run(find_accepted, "new") == {"ci"}
    assert graft("token", "revoke", "leaked", "--data", "new").code == 0
    assert graft("token", "resume", "--all", "--data", "new").code == 0
    assert trio.run(find_accepted, "new") == {"ci", "reports"}

    assert graft("restore", "b", "current", "--assume-current").code == 0
    assert trio.run(find_accepted, "current") == secrets.keys()
