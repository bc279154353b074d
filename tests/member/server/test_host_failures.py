"""Members whose worker hosts cannot start."""

import os
import sys

import pytest

from graft.api.starts import Start
from graft.errors import UsageError
from graft.plan import Node
from graft.plan.actions import RunAction
from graft.platform.privileges import missing_capabilities
from graft.use_cases.cluster.members import member_health
from graft.worker.hosts import pool
from tests.member.server.harness import Field, steady_members  # noqa: F401
from tests.support.engines import flow
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.skipif(bool(missing_capabilities()), reason="needs root")
async def test_a_worker_user_that_cannot_run_python_is_refused(tmp_path, monkeypatch):
    (python := tmp_path / "python").symlink_to(sys.executable)
    tmp_path.chmod(0o700)
    monkeypatch.setattr("sys.executable", str(python))
    with pytest.raises(
        UsageError, match=r"cannot start worker hosts: .* as the user 42000: Permission denied"
    ) as raised:
        async with Field(tmp_path, "a").open("a", ["a"], **{"resources.worker_user": "42000"}):
            pass
    assert "execute permission on /" in raised.value.hint


@pytest.mark.release
async def test_a_member_is_out_of_service_while_its_hosts_cannot_start(tmp_path, monkeypatch):
    (broken := tmp_path / "broken").touch()
    command = ["/bin/sh", "-c", f'test ! -e {broken} && exec "$@"', "sh", *pool.python_command(*pool.ARGUMENTS)]
    monkeypatch.setattr(pool, "python_command", lambda *arguments: command)
    monkeypatch.setattr(pool, "LAST_BACKOFF_SECONDS", 0.5)
    field = Field(tmp_path, "a")
    async with field.open("a", ["a"], **{"engine.lease": "60s"}) as serving:
        plan = flow(Node("pay", RunAction(f"echo paid >> {tmp_path}/ledger"), effect="once"))
        await serving.member.runs.start_run(Start(plan, {}, base=os.fspath(tmp_path)))
        state = serving.member.host.engine.state
        step = await until(lambda: next(filter(state.is_stranded, state.steps.values()), None))
        cause = "worker hosts cannot start on a: it exited with 1"
        assert (step.reason, step.attempt, step.lost) == (f"unplaceable: {cause}", 0, 0)
        assert serving.unready_reasons() == [cause]
        assert [text for text in (await serving.operators.status()).warnings if cause in text]
        assert list(map(member_health, await serving.operators.members())) == ["unusable"]
        broken.unlink()
        await until(lambda: not state.live_runs())
        assert (tmp_path / "ledger").read_text() == "paid\n"
        assert not serving.unready_reasons()
        assert not [text for text in (await serving.operators.status()).warnings if "worker hosts" in text]
