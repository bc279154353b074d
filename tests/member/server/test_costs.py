"""Regions and prices on real members, from their settings to explanations and metrics."""

import pytest
import trio

from graft import formatting
from graft.cli.render.run_details import extra_fields
from graft.use_cases.explanations.explanation import explain_step
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.member.server.test_endpoints import get, numbers
from tests.support.waiting import until

FLOW = """
name = "shop"
[nodes.small]
run = "true"
cache = "1d"
[nodes.large]
python = "secrets:token_hex"
with.nbytes = 600000
runs_on = { name = "c" }
[nodes.reader]
needs = ["large"]
run = "true"
"""


class PricedField(Field):
    def settings(self, name, founders, **more):
        resources = {"region": f"region-{name}", "hourly_cost": 9 if name == "c" else 0.5, "labels": {"name": name}}
        return super().settings(name, founders, **more, **{f"resources.{key}": resources[key] for key in resources})


@pytest.mark.release
async def test_runs_report_their_placement_and_cost(tmp_path):
    field, plan = PricedField(tmp_path, "abc"), compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    settings = {"observability.http_listen": "127.0.0.1:0", "engine.lease": "30s", "engine.election_timeout": "3s"}
    with trio.fail_after(180):
        async with field.together("abc", **settings) as members, field.client() as client:
            engine, views = members["a"].member.host.engine, []
            await until(lambda: sum(bool(member.region) for member in engine.state.members.values()) == 3)
            for leader in "ab":
                if not members[leader].member.host.leads:
                    await client.transfer(leader)
                await until(lambda leader=leader: engine.state.meta.leader == leader)
                views.append(await client.wait(await client.start(plan, base=tmp_path)))
                assert [step.member for step in views[-1].steps] == [leader, "c", "c"], views[-1].error
            causes = (await explain_step(client, views[0], "small")).causes
            metrics = [numbers((await get(member.http_addresses[0], "/metrics"))[1]) for member in members.values()]
    assert causes[-1].text == (
        "placed on a: 3 of 3 eligible members had free capacity; of those, it was the cheapest (0.50 per hour); "
        "of those, it was in the leader's region region-a"
    )
    assert views[0].steps[0].cost > 0 == views[1].steps[0].cost, "the second is a cache hit"
    assert views[0].cost == pytest.approx(sum(step.cost for step in views[0].steps))
    assert f"cost {formatting.cost(views[0].cost)}" in extra_fields(views[0])
    total = sum(value for page in metrics for name, value in page.items() if name.startswith("graft_run_cost_total"))
    assert total == pytest.approx(sum(view.cost for view in views))
