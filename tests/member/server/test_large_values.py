"""Values above the inline limit, on members."""

from __future__ import annotations

from contextlib import nullcontext

import msgspec
import numpy as np
import pytest

from graft.errors import NoRoom
from graft.member.server.restore import restore
from graft.plan.spilled import spill
from graft.programs.params import exact_param
from graft.use_cases.flows.values import download_payloads, payload_store
from graft.values import decode
from graft_dsl import compile_file, compile_text
from tests.member.server.harness import Field
from tests.support.large_flows import has_outputs, write_flow
from tests.support.s3 import s3_bucket
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SIZED = """
params = { size.type = "int", count = { type = "int", default = 1 }, text = { type = "string", default = "" } }
outputs.length = "${ len(params.text) }"
[nodes.make]
for_each = "${ range(params.count) }"
run = "head -c $SIZE /dev/zero | tr '\\\\0' x"
env.SIZE = "${ params.size }"
"""


@pytest.fixture
def settings(request, tmp_path):
    """Give each cluster its own prefix: it claims the location, and the mock keeps buckets between tests."""
    with s3_bucket("values") if request.param == "s3" else nullcontext(str(tmp_path / "shared")) as location:
        yield {} if request.param == "replicated" else {"storage.files": f"{location}/{tmp_path.name}"}


@pytest.mark.parametrize(
    "settings",
    ["replicated", pytest.param("directory", marks=pytest.mark.release), pytest.param("s3", marks=pytest.mark.release)],
    indirect=True,
)
async def test_values_survive_the_member_that_made_them(tmp_path, settings):
    flow = write_flow(tmp_path / "flow", 'wait = "approval"')
    field = Field(tmp_path, "abc")
    async with field.together("abc", **settings) as members, field.client() as client:
        await until(lambda: all(member.has_joined for member in members.values()))
        run_id = await client.start(compile_file(flow).plan, bundle=flow.parent)
        view = await client.wait(run_id)
        assert view.waiting, view.error
        field.scopes[next(step.member for step in view.steps if step.path == "rows")].cancel()
        await client.approve(run_id, "gate")
        view = await client.wait(run_id)
        assert view.status == "succeeded", view.error
        assert has_outputs(view.outputs)
        assert (await client.get(run_id, summarize=True)).outputs["rows"] == "<list of 4 items, 1.5 MiB>"
        again = await client.wait(await client.start(view.plan, bundle=flow.parent))
        assert next(step.reason for step in again.steps if step.path == "rows").startswith("taken from")
        with open(tmp_path / "backup", "wb") as file:  # noqa: ASYNC230 - a test
            await client.backup(file)
    assert restore(tmp_path / "backup", tmp_path / "new").missing == 0


@pytest.mark.release
async def test_values_exceed_the_message_size_but_not_a_configured_limit(tmp_path):
    field, plan = Field(tmp_path, "a"), compile_text(SIZED, filename="flow.toml", base=tmp_path).plan
    async with field.together("a", **{"engine.max_result_size": "2MiB"}) as members, field.client() as client:
        await until(lambda: members["a"].has_joined)
        params = {"size": 1_000_000, "count": 17, "text": "p" * 17_000_000}
        view = await client.wait(await client.start(plan, params, base=tmp_path))
        assert view.outputs == {"length": len(view.params["text"])} == {"length": 17_000_000}, view.error
        assert list(map(len, await client.output(view.run_id, "make"))) == [1_000_000] * 17
        await until(
            lambda: (
                members["a"].member.space.usage().used_bytes
                > members["a"].member.host.environment.store.usage().used_bytes + 16_000_000
            )
        )
        view = await client.wait(await client.start(plan, {"size": 3_000_000}, base=tmp_path))
        assert [error.type for error in view.error.leaves()] == ["too_large"]


@pytest.mark.release
async def test_values_count_toward_the_quota(tmp_path):
    field, plan = Field(tmp_path, "a"), compile_text(SIZED, filename="flow.toml", base=tmp_path).plan
    async with field.together("a", **{"storage.quota": "32MiB"}) as members, field.client() as client:
        await until(lambda: members["a"].has_joined)
        view = await client.wait(await client.start(plan, {"size": 29 << 20}, base=tmp_path))
        await until(members["a"].member.space.warnings)
        assert (await client.status()).store_used_bytes > 29 << 20
        with pytest.raises(NoRoom):
            await client.start(plan, {"size": 1}, base=tmp_path)
        await client.remove([view.run_id])
        await until(lambda: not members["a"].member.space.warnings())


ARRAYS = """
params.array.type = "any"
outputs.parts = "${ scaled.out }"
[nodes]
split = { python = "arrays:split", with.array = "${ params.array }", cache = "1d" }
gate = { needs = ["split"], wait = "approval" }
scaled = { needs = ["gate"], for_each = "${ split.out }", python = "arrays:scale", with.array = "${ item }" }
"""


@pytest.mark.parametrize("settings", ["s3"], indirect=True)
@pytest.mark.release
async def test_payloads_travel_from_a_param_to_an_output_despite_member_loss(tmp_path, settings):
    base, array = tmp_path / "flow", np.arange(400_000)
    base.mkdir()
    (base / "arrays.py").write_text(
        "def split(array): return [*array.reshape(4, -1)]\ndef scale(array): return array * 2"
    )
    field, plan = Field(tmp_path, "abc"), compile_text(ARRAYS, filename="flow.toml", base=base).plan
    async with (
        field.together("abc", **settings) as members,
        field.client() as client,
    ):
        await until(lambda: all(member.has_joined for member in members.values()))
        store = payload_store(tmp_path / "up")
        params = {"array": msgspec.Raw(spill(msgspec.json.encode(exact_param(array, store, ())), store.write))}
        await client.send_values(tmp_path / "up")
        view = await client.wait(await client.start(plan, params, bundle=base))
        assert view.waiting, view.error
        field.scopes[next(step.member for step in view.steps if step.path == "split")].cancel()
        await client.approve(view.run_id, "gate")
        view = await client.wait(view.run_id)
        assert view.status == "succeeded", view.error
        await download_payloads(client, view.outputs, tmp_path / "down")
        again = await client.wait(await client.start(plan, params, bundle=base))
        assert next(step.reason for step in again.steps if step.path == "split").startswith("taken from")
    assert np.array_equal(np.concatenate(decode(view.outputs, payload_store(tmp_path / "down"))["parts"]), array * 2)
