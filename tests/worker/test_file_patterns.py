"""File patterns that lead out of the flow's directory, or that match nothing."""

import json
import shutil

import pytest
from msgspec.structs import replace

from graft.plan.actions import RunAction
from graft.plan.records import Cache
from graft.reasons import parse_reason
from graft.worker.assignment import CacheHit
from graft.worker.workspace import Workspace
from graft_dsl import compile_text
from tests.support.attempts import error, value

CACHE = Cache(60_000, ("inputs",))
CONFINED = Workspace(is_confined=True)


@pytest.fixture
def disk(bench):
    """Return a directory next to the flow's, to which `results` is a link."""
    disk = bench.base.parent / "disk"
    disk.mkdir()
    (bench.base / "results").symlink_to("../disk")
    return disk


@pytest.fixture
def elsewhere(bench):
    elsewhere = bench.base.parent / "elsewhere"
    elsewhere.mkdir()
    (elsewhere / "a").write_text("private")
    return elsewhere


def files(command, pattern):
    return RunAction(command, output="files", output_path=pattern)


def paths(data):
    return [file["path"] for file in json.loads(data or b"[]")]


def warnings(outcome):
    assert outcome.status == "succeeded", outcome.error
    return parse_reason(outcome.source).warnings


async def run(bench, action, *, workspace=None, cached=None, **node):
    """Run a step. If it has a cache, that holds the outcome `cached`."""
    hit = cached and CacheHit(cached.value, "taken from the cache", dependencies=cached.dependencies)
    assignment = replace(bench.assign(action, **node), recall=lambda key, respond: respond(hit))
    return await bench.start(replace(assignment, workspace=workspace or Workspace())).wait()


@pytest.mark.parametrize("rest", ["parts/*", "**/a", "parts", "parts/a"])
@pytest.mark.parametrize("prefix", ["results", "../disk", "{disk}", "results/../disk"])
async def test_literal_prefix_may_lead_outside(bench, disk, prefix, rest):
    prefix = prefix.format(disk=disk)
    pattern = f"{prefix}/{rest}"
    compile_text(f"[nodes.a]\nrun = 'x'\noutput = 'files'\noutput_path = '{pattern}'\nartifacts = ['{pattern}']")
    action = files("mkdir results/parts; echo 1 > results/parts/a", pattern)
    outcome = await run(bench, action, artifacts=(pattern,))
    assert paths(outcome.value) == paths(outcome.artifacts) == [f"{prefix}/parts/a"]
    assert warnings(outcome) == []


@pytest.mark.parametrize("prefix", ["results", "../disk", "{disk}", "results/../disk"])
async def test_hit_restores_files_below_the_prefix(bench, disk, prefix):
    action = files("echo >> runs; mkdir results/parts; echo 1 > results/parts/a", f"{prefix.format(disk=disk)}/*/a")
    first = await run(bench, action, cache=CACHE)
    shutil.rmtree(disk / "parts")
    assert warnings(await run(bench, action, cache=CACHE, cached=first)) == []
    assert (disk / "parts/a").read_text() == "1\n"
    assert (bench.base / "runs").read_text() == "\n"


@pytest.mark.parametrize("pattern", ["results/*", "results", "results/**", "results/**/a", "results/*/a"])
async def test_other_outward_links_are_skipped_and_named(bench, disk, elsewhere, pattern):
    (disk / "link").symlink_to(elsewhere)
    outcome = await run(bench, files("mkdir results/own; touch results/own/a results/link/a", pattern))
    assert paths(outcome.value) == ["results/own/a"]
    assert warnings(outcome) == [f"`{pattern}` in `output_path` skips links that lead outside: results/link"]


async def test_computed_part_of_a_pattern_is_not_its_literal_prefix(bench, disk, elsewhere):
    (disk / "link").symlink_to(elsewhere)
    pattern = ("format", ("const", "results/"), ("var", "item"), ("const", "/*"))
    for item, expected in [("own", ["results/own/a"]), ("link", [])]:
        bench.values["item"] = item
        action = RunAction(f"mkdir -p results/{item}; touch results/{item}/a")
        assert paths((await run(bench, action, artifacts=(pattern,))).artifacts) == expected


async def test_hit_does_not_write_through_other_links(bench, elsewhere):
    action = files("rm -rf out; mkdir -p out/sub; echo 1 > out/sub/a", "out/*/a")
    first = await run(bench, action, cache=CACHE)
    (elsewhere / "a").unlink()
    shutil.rmtree(bench.base / "out/sub")
    (bench.base / "out/sub").symlink_to(elsewhere)
    assert paths((await run(bench, action, cache=CACHE, cached=first)).value) == ["out/sub/a"]
    assert list(elsewhere.iterdir()) == []


async def test_step_of_another_user_follows_no_outward_link(bench, disk):
    outcome = await run(bench, files("touch results/a", "results/*"), workspace=CONFINED)
    assert value(outcome) == []
    assert warnings(outcome)[0] == "`results/*` in `output_path` skips links that lead outside: results"


async def test_hit_of_another_user_writes_through_no_outward_link(bench, disk):
    action = files("test -e done || touch done results/a", "results/*")
    first = await run(bench, action, cache=CACHE)
    (disk / "a").unlink()
    assert value(await run(bench, action, workspace=CONFINED, cache=CACHE, cached=first)) == []
    assert list(disk.iterdir()) == []


@pytest.mark.parametrize("pattern", ["../disk/*", "{disk}/*"])
async def test_step_of_another_user_cannot_name_a_pattern_outside(bench, disk, pattern):
    pattern = pattern.format(disk=disk)
    for action, node in [
        (files("touch ran", pattern), {}),
        (RunAction("touch ran"), {"artifacts": (pattern,)}),
        (RunAction("touch ran"), {"cache": Cache(60_000, (f"file:{pattern}",))}),
    ]:
        assert "another user" in error(await run(bench, action, workspace=CONFINED, **node)).detail
    assert not (bench.base / "ran").exists()


async def test_every_pattern_without_a_match_warns(bench, disk):
    cache = Cache(60_000, ("file:results/*.in",))
    outcome = await run(bench, files("true", "results/*.csv"), artifacts=("*.log",), cache=cache)
    assert warnings(outcome) == [
        f"`results/*.in` in `cache.key` matches no file: looked for {disk}/*.in",
        f"`results/*.csv` in `output_path` matches no file: looked for {disk}/*.csv",
        f"`*.log` in `artifacts` matches no file: looked for {bench.base}/*.log",
    ]


async def test_empty_result_from_the_cache_warns(bench):
    action = files("true", "*.csv")
    first = await run(bench, action, cache=CACHE)
    second = await run(bench, action, cache=CACHE, cached=first)
    assert second.source.startswith("taken from")
    assert warnings(second) == warnings(first) != []


async def test_pattern_that_matches_only_leftovers_warns(bench):
    (bench.base / "old.csv").touch()
    workspace = Workspace(since_ns=(bench.base / "old.csv").stat().st_ctime_ns + 1)
    outcome = await run(bench, files("echo", "*.csv"), workspace=workspace)
    assert value(outcome) == []
    assert "matches only leftover files" in warnings(outcome)[0]


@pytest.mark.parametrize("prefix", ["results", "../disk", "{disk}"])
async def test_cache_key_covers_the_names_of_files_outside(bench, disk, prefix):
    part = f"file:{prefix.format(disk=disk)}/*/a"
    compile_text(f"[nodes.a]\nrun = 'x'\ncache = {{ ttl = '1d', key = ['{part}'] }}")
    (disk / "one").mkdir()
    (disk / "one/a").touch()
    first = await run(bench, RunAction("true"), cache=Cache(60_000, (part,)))
    (disk / "one").rename(disk / "two")
    second = await run(bench, RunAction("true"), cache=Cache(60_000, (part,)))
    assert () != first.cache_key != second.cache_key != ()


async def test_cache_key_in_a_system_directory_is_explained(bench):
    outcome = await run(bench, RunAction("true"), cache=Cache(60_000, ("file:/usr/bin/env",)))
    assert "leaves out system directories" in warnings(outcome)[0]
