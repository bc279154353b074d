# ruff: noqa: F811 - an imported fixture
"""A step never works without its data, and one that does not use what it lacks is left alone."""

import os

import pytest

from graft.errors import RunConflict
from tests.member.server.test_carried_files import READER, cluster, parked, read_by  # noqa: F401
from tests.support.plugins import install_plugins

pytestmark = pytest.mark.slow

LIMIT = {"engine.max_carried_size": "1KiB"}
WRITE = "mkdir out; head -c 2000 /dev/zero > out/large; echo 1 > small"
FUNCTIONS = """
import glob, multiprocessing, os, subprocess

def opens():
    try:
        return len(open("out/large").read())
    except Exception:
        open("%s", "w").close()

def lists():
    return len(glob.glob("out/*"))

def probes():
    return os.path.exists("out/large")

def forks():
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.apply(lists)

def starts():
    return subprocess.run(["sh", "-c", "eval $(cat script)"]).returncode

def overwrites():
    if not os.path.exists("out/large"):
        open("out/large", "w").close()
    return open("small").read() + open("out/large").read()
"""
ITEMS = """
    nodes.create.run = "echo head > rows"
    nodes.load = { needs = ["create"], for_each = [1, 2, 3], run = "%s", affinity.spread = "members" }
    nodes.extend = { needs = ["load"], run = "%s" }
    nodes.count = { needs = ["extend"], run = "%s" }
    outputs.read = "${ count.out }"
"""
LISTS = "the step lists the directory that holds out/large, which"


@pytest.mark.release
async def test_a_command_is_stopped_at_the_access_and_no_undo_starts(cluster, tmp_path, monkeypatch):
    async with cluster(**LIMIT) as flows:

        async def run(script):
            """Hide a script from the search for the files that a command names."""
            (flows.directory / "script").write_text(script)
            return await flows.run(f"""
                nodes.write = {{ run = "{WRITE}", undo.run = "touch {tmp_path}/undone" }}
                nodes.read = {{ {READER}, run = 'eval "$(cat script)"', effect = "once" }}
                outputs.read = "${{ read.out }}"
            """)

        for use in ("cat out/large || true", "echo more >> out/large"):
            assert parked(await run(f"{use}; touch {tmp_path}/sent")).startswith("the step uses out/large, which")
        view = await run(f"echo out/*; touch {tmp_path}/sent")
        assert parked(view).startswith(LISTS)
        (item,) = await flows.client.inbox(view.run_id)
        assert all(text in item.ask for text in (LISTS, '`affinity = "write"`', '`missing_files = "warn"`'))
        assert not (tmp_path / "sent").exists()
        for use in ("test -e out/large || true", "test -e out/large"):
            assert parked(await run(use)).startswith("the step uses out/large, which")
        assert not (tmp_path / "undone").exists()

        for harmless in ("ls", "rm -f out/large", "cp small out/large; cat out/*", "python3 -c 'import json'"):
            view = await run(harmless)
            assert (view.status, view.warnings) == ("succeeded", ()), harmless


@pytest.mark.release
async def test_a_function_is_stopped_at_the_access(cluster, tmp_path):
    async with cluster(**LIMIT) as flows:
        (flows.directory / "steps.py").write_text(FUNCTIONS % (tmp_path / "continued"))

        async def run(name, keys=""):
            return await flows.run(f"""
                nodes.write.run = "{WRITE}"
                nodes.read = {{ {READER}, python = "steps:{name}" {keys} }}
                outputs.read = "${{ read.out }}"
            """)

        for name in ("opens", "probes"):
            assert parked(await run(name)).startswith("the step uses out/large, which"), name
        for name, keys in (("lists", ""), ("forks", ""), ("lists", ', executor = "process"')):
            assert parked(await run(name, keys)).startswith(LISTS), name
        assert not (tmp_path / "continued").exists()
        assert "cannot be observed, because it starts a program" in parked(await run("starts"))
        assert read_by(await run("overwrites")) == "1\n"


@pytest.mark.release
async def test_a_step_that_cannot_be_observed_parks_but_cleanup_runs(cluster, tmp_path):
    async with cluster(**LIMIT) as flows:
        unobserved = ', cache = { ttl = "1h", observe = false }'
        assert 'set `missing_files = "warn"`' in parked(await flows.exchange(WRITE, "echo 1", reader=unobserved))
        assert read_by(await flows.exchange(WRITE, "echo 1", 'missing_files = "warn"', unobserved)) == "1"
        view = await flows.run(f"""
            nodes.write.run = "{WRITE}"
            finally.clean = {{ run = "cat out/large || touch {tmp_path}/cleaned", affinity.apart_from = ["write"] }}
        """)
        assert (view.status, (tmp_path / "cleaned").exists()) == ("succeeded", True)


@pytest.mark.release
async def test_equal_growth_is_a_conflict_that_an_append_does_not_hide(cluster):
    async with cluster() as flows:
        view = await flows.run(ITEMS % ("echo row >> rows", "echo end >> rows", "wc -l < rows"))
        assert "load" in parked(view)
        assert [step.status for step in view.steps if step.path == "extend"] == ["succeeded"]
        # Equal replacements lose nothing.
        assert read_by(await flows.run(ITEMS % ("echo replacement > rows", "true", "cat rows"))) == "replacement"

        view = await flows.run(ITEMS % ("echo row >> rows", "echo 1 > intact", "ls"))
        assert view.status == "succeeded"
        intact, rows = await flows.client.final_files(view.run_id)
        assert await flows.client.read_final_file(view.run_id, intact.sha256) == b"1\n"
        with pytest.raises(RunConflict, match="rows was changed differently on several members"):
            await flows.client.read_final_file(view.run_id, rows.sha256)


async def test_equal_appends_are_a_conflict_even_if_they_create_the_file(cluster):
    async def count(load, name="new"):
        return await flows.run(f"""
            nodes.load = {{ for_each = [1, 2, 3], {load}, affinity.spread = "members" }}
            nodes.count = {{ needs = ["load"], run = 'cat {name}' }}
            outputs.read = "${{ count.out }}"
        """)

    async with cluster() as flows:
        (flows.directory / "load.sh").write_text('echo row >> "$GRAFT_SCRATCH/new"')
        (flows.directory / "rows.py").write_text("def load():\n    with open('new', 'a') as f:\n        f.write('row')")
        assert "load" in parked(await count('run = "echo row >> new"'))
        assert "load" in parked(await count('run = "sh load.sh"', "$GRAFT_SCRATCH/new"))
        assert "load" in parked(await count('python = "rows:load"'))
        # Each of these copies is complete.
        assert read_by(await count('run = "echo a > new; echo b >> new; echo c >> other"')) == "a\nb"


@pytest.mark.release
async def test_a_run_stays_where_its_absolute_paths_are_valid(cluster):
    async with cluster(**{"resources.total": 1}) as flows:
        view = await flows.run("""
            nodes.write.run = 'echo 1 > x; echo "$PWD/x"'
            nodes.read = { for_each = [1, 2, 3], run = 'cat "$X"', env.X = "${ write.out }" }
            outputs.read = "${ read.out }"
        """)
        assert read_by(view) == ["1", "1", "1"]


@pytest.mark.release
async def test_files_follow_to_an_external_executor(cluster, tmp_path, monkeypatch):
    for path in install_plugins(tmp_path / "site").split(os.pathsep):
        monkeypatch.syspath_prepend(path)
    async with cluster(**LIMIT, **{"executors.hpc": {"type": "detached"}}) as flows:
        (flows.directory / "script").write_text("cat out/large || true")
        view = await flows.run(f"""
            nodes.write.run = "{WRITE}"
            nodes.go = {{ needs = ["write"], wait = "signal" }}
            nodes.small = {{ needs = ["go"], executor = "hpc", run = "test $(cat small) = 1" }}
            nodes.large = {{ needs = ["small"], executor = "hpc", run = 'eval "$(cat script)"' }}
        """)
        await flows.client.drain(view.steps[0].member)
        await flows.client.signal(view.run_id, "go")
        view = await flows.client.wait(view.run_id)
        assert [step.status for step in view.steps] == ["succeeded"] * 3 + ["waiting"]
        assert "out/large" in parked(view)
