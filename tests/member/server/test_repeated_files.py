# ruff: noqa: F811 - an imported fixture
"""Running a step again on a cluster neither loses nor doubles files, and the advice about missing ones works."""

import pytest

from graft.api.starts import Start
from graft.engine.scheduler import staying
from graft_dsl import compile_file
from tests.member.server.test_carried_files import cluster, parked, read_by  # noqa: F401
from tests.member.server.test_final_files import quick_polls, retry, stored  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.slow

REPORT = """
    nodes.fetch.run = "echo 21 > input"
    [nodes.report]
    needs = ["fetch"]
    run = "test ! -e src && mkdir -p src/.git && cat input | tee -a rows bundled src/.git/log > /dev/null"
    [nodes.count]
    needs = ["report"]
    run = "cat rows bundled | xargs; test -e %s"
    [outputs]
    read = "${ count.out }"
"""


async def run_from(flows, source, *given):
    plan = compile_file(flows.directory / "flow.toml").plan
    base = (await flows.client.send_bundle(plan, flows.directory)).base
    start = Start(plan, {}, base, given=dict.fromkeys(given, ""), files_from=source)
    return await flows.client.wait(await flows.client.start_run(start))


async def upgrade(flows, run_id, old, new):
    file = flows.directory / "flow.toml"
    file.write_text(file.read_text().replace(old, new))
    plan = compile_file(file).plan
    await flows.client.upgrade(run_id, plan, (await flows.client.send_bundle(plan, flows.directory)).base)


async def test_the_files_of_repeated_steps_are_reverted(cluster, tmp_path):
    async with cluster() as flows:
        (flows.directory / "bundled").write_text("head\n")
        view = await flows.run(REPORT % (tmp_path / "go"))
        assert view.status == "failed"
        (tmp_path / "go").touch()
        # The first retry finds the copies of the failed run, and the second gets new ones.
        for _ in range(2):
            view = await retry(flows.client, view.run_id, "report")
            assert (read_by(view), view.warnings) == ("21 head 21", ())
        for _ in range(2):
            view = await run_from(flows, view.run_id, "fetch")
            assert (read_by(view), view.warnings) == ("21 head 21", ())
        await upgrade(flows, view.run_id, "cat input", "echo 7")
        view = await flows.client.wait(view.run_id)
        assert (read_by(view), view.warnings) == ("7 head 7", ())


@pytest.mark.release
async def test_the_upgrade_of_an_unfinished_run_reverts_files(cluster):
    async with cluster() as flows:
        (flows.directory / "bundled").write_text("head\n")
        text = (REPORT % "rows").replace('["report"]', '["report", "go"]')
        view = await flows.run(text + '[nodes.go]\nwait = "signal"\nneeds = ["report"]')
        await upgrade(flows, view.run_id, "cat input", "echo 7")
        await flows.client.wait(view.run_id)
        await flows.client.signal(view.run_id, "go")
        view = await flows.client.wait(view.run_id)
        assert (read_by(view), view.warnings) == ("7 head 7", ())


async def test_a_file_that_a_kept_step_wrote_too_stays_with_a_warning(cluster):
    async with cluster() as flows:
        first = await flows.run("""
            nodes.north.run = "echo north >> sales"
            nodes.south = { needs = ["north"], run = "echo south >> sales; xargs < sales" }
            outputs.read = "${ south.out }"
        """)
        for view in (await run_from(flows, first.run_id, "north"), await retry(flows.client, first.run_id, "south")):
            assert read_by(view) == "north south south"
            (warning,) = view.warnings
            assert "has changed sales before, and that was not reverted" in warning


@pytest.mark.release
@pytest.mark.parametrize("start", ["scan", "scan[1]"])
async def test_an_item_removes_no_file_of_its_siblings(cluster, start):
    async with cluster() as flows:
        view = await flows.run("""
            [nodes.scan]
            for_each = [1, 2, 3, 4, 5, 6, 7, 8, 9]
            max_parallel = 3
            env.N = "${ item }"
            run = "mkdir -p repo$N/.git stats; echo $N > stats/$N"
            [nodes.total]
            needs = ["scan"]
            run = "ls stats | xargs"
            [outputs]
            read = "${ total.out }"
        """)
        assert read_by(await retry(flows.client, view.run_id, start)) == "1 2 3 4 5 6 7 8 9"


async def test_conflicts_are_never_silent(cluster):
    build = """
        [nodes.build]
        for_each = [1, 2, 3]
        env.N = "${ item }"
        run = "%s"
    """
    async with cluster() as flows:
        tools = build % "mkdir -p target; touch target/CACHEDIR.TAG target/$N"
        tools += '[nodes.ship]\nneeds = ["build"]\nrun = "ls target | xargs"\n[outputs]\nread = "${ ship.out }"'
        assert "build changed target differently on several members" in parked(await flows.run(tools))
        view = await flows.run(tools.replace("env.N", "max_parallel = 1\nenv.N"))
        assert (read_by(view), view.warnings) == ("1 2 3 CACHEDIR.TAG", ())
        # Each member has installed the same.
        assert read_by(await flows.run(tools.replace("target/$N", "target/1"))) == "1 CACHEDIR.TAG"

        (warning,) = (await flows.run(build % "echo $N >> rows")).warnings
        assert warning.startswith("build changed rows differently on several members")
        replaced = build % "echo $N >> rows" + '[nodes.other]\nneeds = ["build"]\nrun = "echo replaced > rows"'
        view = await flows.run(replaced)
        assert (view.status, view.warnings) == ("succeeded", ())


async def test_a_failed_run_keeps_only_what_its_retry_needs(cluster, tmp_path):
    async with cluster() as flows:
        view = await flows.run(f"""
            nodes.login.run = 'echo token-$((6 * 7)) > config; echo 1 > kept; echo 2 > "$GRAFT_SCRATCH/x"'
            [nodes.deploy]
            needs = ["login"]
            affinity.apart_from = ["login"]
            run = 'test -e {tmp_path}/go && cat kept "$GRAFT_SCRATCH/x" | xargs'
            [finally.logout]
            run = "rm -f config"
            [outputs]
            read = "${{ deploy.out }}"
        """)
        assert view.status == "failed"
        await until(lambda: b"token-42" not in stored(tmp_path))
        (tmp_path / "go").touch()
        view = await retry(flows.client, view.run_id, None)
        assert (read_by(view), view.warnings) == ("1 2", ())


CLONE_AND_WAIT = """
    nodes.clone.run = "mkdir .git; echo v1 > .git/tag"
    nodes.go = { needs = ["clone"], wait = "signal" }
    nodes.tag = { needs = ["go"], run = "cat .git/tag %s" }
    outputs.read = "${ tag.out }"
"""


@pytest.mark.release
@pytest.mark.parametrize("comes_back", [True, False])
async def test_the_advice_for_a_draining_holder_works(cluster, comes_back):
    async with cluster() as flows:
        client = flows.client
        view = await flows.run(CLONE_AND_WAIT % "|| true")
        run_id = view.run_id
        holder = view.steps[0].member
        await client.drain(holder)
        await client.signal(run_id, "go")
        message = parked(await client.wait(run_id))
        assert f"`graft retry {run_id}` once {holder} is back" in message
        assert f"`graft cancel {run_id}` and then `graft retry {run_id} --from clone` recreates" in message
        if comes_back:
            await client.drain(holder, undo=True)
            await client.retry(run_id)
        else:
            await client.cancel(run_id)
            await client.wait(run_id)
            await retry(client, run_id, "clone")
            await client.signal(run_id, "go")
        view = await client.wait(run_id)
        assert (read_by(view), view.warnings) == ("v1", ())


@pytest.mark.release
async def test_a_kept_step_that_has_added_to_a_tool_directory_is_one_of_its_writers(cluster):
    async with cluster() as flows:
        # The stay puts `docs` on the member of `build`, which it does not follow.
        view = await flows.run("""
            nodes.build.run = "mkdir -p target/deep; touch target/CACHEDIR.TAG target/deep/app"
            nodes.go.wait = "signal"
            nodes.docs = { needs = ["go"], run = "touch target/deep/manual" }
            nodes.ship = { needs = ["build", "docs"], run = "ls target/deep | xargs" }
            outputs.read = "${ ship.out }"
        """)
        await flows.client.signal(view.run_id, "go")
        view = await flows.client.wait(view.run_id)
        assert (read_by(view), view.warnings) == ("app manual", ())
        view = await retry(flows.client, view.run_id, "build")
        assert any("target" in warning and "start a new run" in warning for warning in view.warnings)


TWO_TOOLS = """
    nodes.front.run = "mkdir node_modules; touch node_modules/x"
    nodes.back = { run = "mkdir .git; touch .git/x", affinity.apart_from = ["front"] }
    nodes.go = { needs = ["front", "back"], wait = "signal" }
    nodes.both = { needs = ["go"], for_each = [1], run = "cat node_modules/x .git/x" }
"""


@pytest.mark.release
async def test_the_advice_covers_the_files_that_a_step_would_lose_by_following_it(cluster):
    async with cluster() as flows:
        client = flows.client
        view = await flows.run(TWO_TOOLS)
        front, back = (step.member for step in view.steps[:2])
        for member in set("abc") - {front}:
            await client.drain(member)
        await client.signal(view.run_id, "go")
        message = parked(await client.wait(view.run_id))
        assert f"once {back} is back" in message
        assert f"`graft retry {view.run_id} --from front`" in message
        await client.drain(back, undo=True)
        await client.retry(view.run_id)
        message = parked(await client.wait(view.run_id))
        assert 'write and use them or .git on one member: give the others `affinity = "front"`' in message


@pytest.mark.release
async def test_an_undo_is_not_advised_to_retry_from_a_step(cluster):
    async with cluster() as flows:
        client = flows.client
        view = await flows.run("""
            nodes.clone = { run = "mkdir .git; touch .git/tag", undo = { run = "cat .git/tag", retry.attempts = 1 } }
            nodes.go = { needs = ["clone"], wait = "signal" }
            nodes.fail = { needs = ["go"], value = "${ 1 / len(str(go.out)[:0]) }" }
        """)
        holder = view.steps[0].member
        await client.drain(holder)
        await client.signal(view.run_id, "go")
        warning = (await client.wait(view.run_id)).warnings[0]
        assert f"`graft retry {view.run_id}` once {holder} is back" in warning
        assert "--from" not in warning


SPREAD = """
    import os, time
    from graft import Context, flow, task

    @task
    def prepare(ctx: Context) -> None:
        (ctx.scratch / "input").touch()

    @task
    def work(number: int) -> None:
        time.sleep(0.05)

    @flow%s
    async def spread() -> None:
        await prepare()
        await work.map(range(6))
"""


@pytest.mark.release
async def test_the_keys_that_an_async_flow_is_advised_to_set_spread_it(cluster, monkeypatch):
    monkeypatch.setattr(staying, "WARNING_MS", 1)

    def members(steps):
        return {step.member for step in steps if step.path.startswith("work")}.union(
            *(members(step.children) for step in steps)
        ) - {"", None}

    async with cluster(**{"resources.total": 1}) as flows:
        view = await flows.run_python(SPREAD % "")
        assert len(members(view.steps)) == 1
        for key in ("carry_files=False", "carry_files=True"):
            assert f"`{key}`" in view.warnings[0]
            assert len(members((await flows.run_python(SPREAD % f"({key})")).steps)) > 1


@pytest.mark.release
async def test_a_step_that_adds_to_a_deleted_scratch_file_is_sent_to_its_first_writer(cluster):
    async with cluster() as flows:
        view = await flows.run("""
            nodes.a.run = 'echo a >> "$GRAFT_SCRATCH/f"'
            nodes.b = { needs = ["a"], run = 'cd "$GRAFT_SCRATCH"; echo b >> f; xargs < f' }
            outputs.read = "${ b.out }"
        """)
        message = parked(await retry(flows.client, view.run_id, "b", on_stale="keep"))
        assert message.endswith(f"`graft retry {view.run_id} --from a` recreates the files")
        await flows.client.cancel(view.run_id)
        await flows.client.wait(view.run_id)
        view = await retry(flows.client, view.run_id, "a")
        assert (read_by(view), view.warnings) == ("a b", ())
