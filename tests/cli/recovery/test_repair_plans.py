"""Generated repairs through each interface: the steps that run are those of the plan, and all refuse the same."""

import threading
from contextlib import contextmanager
from functools import partial
from random import Random

import pytest
import trio

from graft import Client, get_run
from graft.api.json_records import walk_steps
from graft.api.protocol import last_event
from graft.api.runs import is_in_step
from graft.api.starts import Start
from graft.errors import RunConflict
from graft.use_cases.flows.loading import compile_flow
from tests.support.matrices import release_unless
from tests.support.servers import open_services
from tests.support.web_api import open_api

ASYNC_TASKS = """
from pathlib import Path
import graft

@graft.task
def work(key: str) -> str:
    assert key != (Path(__file__).parent / "broken").read_text()
    return key

@graft.task
def revert() -> None: ...

@graft.flow
async def group(key: str):
    await work(key + "a")
    await work(key + "b")

@graft.flow
async def main():
"""


def generate_dag(rng):
    """Return the files of a project, and the keys of the steps that can fail. Graft cannot see `broken`."""
    files, keys, lines = {}, [], ["fail_fast = false"]

    def task(table, name, suffix):
        files[f"{name}.in"] = "old"
        keys.append(name + (str(rng.randrange(3)) if suffix else ""))
        lines.append(f"""{table}.run = 'cat {name}.in; ! grep -qx "$KEY" "$(echo nekorb | rev)"'""")
        lines.append(f'{table}.env.KEY = "{name}{suffix}"')
        lines.append(
            rng.choice(["", f'{table}.effect = "pure"', f'{table}.effect = "pure"', f'{table}.undo.run = ":"'])
        )

    for number in range(4):
        table = f"nodes.n{number}"
        lines.append(f"{table}.needs = {[f'n{earlier}' for earlier in range(number) if rng.random() < 0.5]}")
        layer, suffix = rng.choice(
            [
                ("", ""),
                (f"{table}.for_each = [0, 1, 2]\n{table}.max_parallel = 1", "${ item }"),
                (f'{table}.repeat = {{ until = "index == 2", max = 5 }}', "${ index }"),
            ]
        )
        lines.append(layer)
        if rng.random() < 0.3:
            task(f"{table}.nodes.a", f"n{number}a", suffix)
            task(f"{table}.nodes.b", f"n{number}b", suffix)
            lines.append(f'{table}.nodes.b.needs = ["a"]')
        else:
            task(table, f"n{number}", suffix)
    return files | {"flow.toml": "\n".join(lines)}, keys


def generate_async_flow(rng):
    statements = [
        ('await work("{0}")', ""),
        ('await work("{0}").undo(revert)', ""),
        ('await group("{0}")', "b"),
        ('await work.map(["{0}0", "{0}1", "{0}2"], max_parallel=1)', "1"),
        ('for index in range(2): await work(f"{0}{{index}}")', "1"),
    ]
    chosen = list(enumerate(rng.choices(statements, k=3)))
    body = "".join(f"    {text.format(f'n{number}')}\n" for number, (text, _) in chosen)
    return {"flow.py": ASYNC_TASKS + body}, [f"n{number}{suffix}" for number, (_, suffix) in chosen]


@contextmanager
def serve(directory):
    """Yield the HTTP API and the gRPC address of an engine in a thread, and a function that calls into that."""
    started, stop, served = threading.Event(), trio.Event(), []

    async def main():
        async with open_api(directory) as api, open_services(api.engine) as address:
            served.extend([api, address, partial(trio.from_thread.run, trio_token=trio.lowlevel.current_trio_token())])
            started.set()
            await stop.wait()

    thread = threading.Thread(target=trio.run, args=(main,), daemon=True)
    thread.start()
    assert started.wait(60)
    try:
        yield served
    finally:
        trio.from_thread.run_sync(stop.set, trio_token=served[2].keywords["trio_token"])
        thread.join()


def check_plan(plan, before, after, events):
    """Compare the tasks that a retry has started with its plan."""

    def is_among(path, paths):
        return any(is_in_step(path, other) for other in paths)

    tasks = {step.path for step in walk_steps(after.steps) if step.attempt and not step.children}
    ran = {event.path for event in events if event.what == "running"} & tasks
    assert not [path for path in ran if is_among(path, plan["kept"])]
    is_async = before.plan.name == "main"
    assert is_async or not [path for path in ran if not is_among(path, plan["rerun"] + plan["open_ended"])]
    assert not [path for path in plan["rerun"] if not any(is_in_step(step, path) for step in ran)]
    assert "flow" in plan["open_ended"] or not is_async


@pytest.mark.parametrize("seed", release_unless(range(40), (1, 4).__contains__))
def test_each_interface_does_what_the_plan_says(graft, tmp_path, seed):
    def by_command(run_id, path, on_stale):
        options = ["--server", address, *(["--from", path] * bool(path)), *(["--stale", on_stale] * bool(on_stale))]
        preview, result = (graft("retry", run_id, *options, *extra) for extra in (["--plan"], []))
        assert preview.code == result.code, result.err
        if result.code:
            raise RunConflict(result.err)

    def by_library(run_id, path, on_stale):
        get_run(run_id, server=address).retry(path, on_stale=on_stale)

    def by_client(run_id, path, on_stale):
        async def main():
            async with Client(address) as client:
                await client.retry(run_id, path, on_stale=on_stale)

        trio.run(main)

    def by_http(run_id, path, on_stale):
        response = call(partial(api.post, f"/runs/{run_id}/retry", json={"path": path, "on_stale": on_stale}))
        if not response.is_success:
            raise RunConflict(response.text)

    def repair(retry):
        """Fail a run, then retry it and rerun it from a step, each time after an edit. Return what was refused."""
        rng, run_id = Random(seed), retry.__name__
        files, keys = (generate_async_flow if seed % 4 == 0 else generate_dag)(rng)
        base = tmp_path / run_id
        base.mkdir()
        for name, text in (files | {"broken": rng.choice(keys)}).items():
            (base / name).write_text(text)
        flow = compile_flow(f"{base}/flow.toml" if "flow.toml" in files else f"{base}/flow.py:main")
        call(api.service.start_run, Start(flow.plan, {}, base, run_id))
        assert call(api.engine.wait, run_id).status == "failed"
        (base / "broken").write_text("")

        refusals = []
        for attempt in range(3):
            before = call(api.service.get, run_id)
            paths = sorted(step.path for step in walk_steps(before.steps) if ".undo" not in step.path)
            path = rng.choice(paths) if before.status == "succeeded" else None
            if inputs := [name for name in files if name.endswith(".in")]:
                (base / rng.choice(inputs)).write_text(f"edit {attempt}")
            on_stale = rng.choice([None, None, "rerun", "keep"])
            query = {key: value for key, value in {"path": path, "on_stale": on_stale}.items() if value}
            plan = call(partial(api.read, f"/runs/{run_id}/retry-preview", **query))
            cursor = call(last_event, api.service, run_id)
            refusals.append(plan["stale"])
            if plan["stale"]:
                with pytest.raises(RunConflict, match="has stale steps"):
                    retry(run_id, path, on_stale)
                assert call(last_event, api.service, run_id) == cursor
                continue
            retry(run_id, path, on_stale)
            assert call(api.engine.wait, run_id).status == "succeeded"
            check_plan(plan, before, call(api.service.get, run_id), call(api.service.events, run_id, cursor))
        return refusals

    with serve(tmp_path) as (api, address, call):
        first, *others = map(repair, (by_command, by_library, by_client, by_http))
    assert others == [first] * 3
