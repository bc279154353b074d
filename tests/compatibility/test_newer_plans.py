"""A release rejects a plan whose features it would otherwise ignore."""

import pytest
import trio

from graft.api.starts import Start
from graft.errors import GraftError, PlanError, Rejected
from graft.plan.codec import decode, encode_for_client
from graft_dsl import compile_text
from tests.compatibility.releases import open_mixed_fleet
from tests.support.forking import graft_command

FLOW = 'graft = 1\nname = "new"\n[nodes.a]\nrun = "true"\n'
FEATURES = {"anomaly": '[on.anomaly]\nrun = "true"', "affinity": 'affinity.spread = "members"'}


@pytest.mark.slow
async def test_the_second_release_rejects_new_features(second, tmp_path):
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a", second)
        await fleet.all_live()
        async with fleet.client() as client:
            for name, text in FEATURES.items():
                plan = compile_text(FLOW + text, filename="flow.toml", base=tmp_path).plan
                with pytest.raises(GraftError, match=f"has no {name}"):
                    await client.start(plan, base=tmp_path)


def test_a_plan_with_an_unknown_field_asks_for_an_upgrade(tmp_path):
    data = encode_for_client(compile_text(FLOW, filename="flow.toml", base=tmp_path).plan)
    with pytest.raises(PlanError, match=r"RunAction has no future\n.*newer release: upgrade"):
        decode(data.replace(b'"action":{', b'"action":{"future":1,'))


@pytest.mark.release
async def test_a_deployed_async_flow_starts_from_the_clients_that_know_async_flows(fourth, third, tmp_path):
    (project := tmp_path / "project").mkdir()
    (project / "flow.py").write_text("import graft\n@graft.flow\nasync def one() -> int:\n    return 1\n")
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a")
        await fleet.all_live()

        async def call(program, *arguments):
            command = [*program, *arguments, *fleet.flags()]
            return await trio.run_process(command, cwd=tmp_path, capture_stdout=True, capture_stderr=True, check=False)

        assert (await call(graft_command(), "deploy", "project")).returncode == 0
        assert (await call(fourth, "run", "one", "--id=started")).stdout == b'{"result": 1}\n'
        refused = await call(third, "run", "one", "--id=refused")
        assert refused.stderr == b"error: not a plan: PythonAction has no role\n"  # The manual explains this message.
        async with fleet.client() as client:
            assert [run.run_id for run in await client.list()] == ["started"]


@pytest.mark.release
async def test_an_alias_is_not_sent_to_a_member_that_would_ignore_it(fourth, tmp_path):
    plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a", fourth)
        await fleet.all_live()
        async with fleet.client() as client:
            with pytest.raises(Rejected, match="13"):
                await client.start(plan, base=tmp_path, alias="cart")
            with pytest.raises(Rejected, match="13"):
                await client.cancel("@cart")
            assert not await client.list()


@pytest.mark.release
async def test_a_client_from_before_started_runs_shows_a_run_that_has_called_another(fourth, tmp_path):
    (project := tmp_path / "project").mkdir()
    (project / "flow.py").write_text(
        "import graft\n@graft.flow\nasync def one() -> int:\n    return 1\n"
        "@graft.flow\nasync def two() -> int:\n    return 1 + await graft.arun(one, {})\n"
    )
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a")
        await fleet.all_live()
        await trio.run_process([*graft_command(), "run", "flow.py:two", "--id=r", *fleet.flags()], cwd=project)
        for command in ("show", "explain"):
            shown = await trio.run_process([*fourth, command, "r", *fleet.flags()], capture_stdout=True)
            assert b"run_one" in shown.stdout


@pytest.mark.slow
async def test_the_sixth_release_is_not_sent_what_it_would_ignore(sixth, tmp_path):
    plain = compile_text(FLOW, base=tmp_path).plan
    with_targets = compile_text(f'targets = ["a"]\n{FLOW}[nodes.clean]\nrun = "true"', base=tmp_path).plan
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a", sixth)
        await fleet.all_live()
        async with fleet.client() as client:
            with pytest.raises(GraftError, match="has no all_blocks, targets"):
                await client.start(with_targets, base=tmp_path)
            for settings in ({"max_parallel": 1}, {"keep_going": True}, {"coalesce": "a"}, {"queue": "a"}):
                with pytest.raises(Rejected, match="15"):
                    await client.start_run(Start(plain, base=tmp_path, **settings))
