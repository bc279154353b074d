"""Unnamed flows in different directories share a name, but not their cache entries or runs."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import graft as library

IMAGE = """
schedules = [{ cron = "0 3 * * *" }]
nodes.image = { run = 'basename "$PWD"', cache = "1d" }
nodes.push = { value = "${ image.out }" }
outputs.image = "${ push.out }"
"""

IN_PYTHON = """
import os
import graft

@graft.task(cache="1d")
def directory() -> str:
    return os.path.basename(os.path.dirname(__file__))

@graft.flow{options}
{prefix}def main():
    return {{"image": {wait}directory()}}
"""


@pytest.fixture
def services(write, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for service in ("api", "web"):
        (tmp_path / service).mkdir()
        write(f"{service}/flow.toml", IMAGE)


def image(graft, *arguments):
    result = graft("run", *arguments)
    assert result.code == 0, result.err
    outputs = json.loads(result.out)
    return outputs.get("result", outputs)["image"]


def producers(graft):
    """Return the ids of the runs that have stored the cache entries."""
    return sorted(json.loads(line)["run"] for line in graft("cache", "ls", "--json").out.splitlines())


def test_each_directory_keeps_its_own_entries(graft, services):
    for number, service in enumerate(["api", "web", "api", "web"]):
        assert image(graft, service, "--id", f"r{number}") == service
    assert producers(graft) == ["r0", "r1"]


def test_a_declared_name_is_shared_as_before(graft, services, write):
    for service in ("api", "web"):
        write(f"{service}/flow.toml", 'name = "flow"' + IMAGE)
    assert [image(graft, "api"), image(graft, "web")] == ["api", "api"]


def test_unnamed_sub_flows_have_their_own_entries(graft, services, write):
    write(
        "all.toml",
        """
        name = "all"
        nodes.api.flow = "api/flow.toml"
        nodes.web = { flow = "web/flow.toml", needs = ["api"] }
        outputs.image = "${ [api.out.image, web.out.image] }"
        """,
    )
    assert image(graft, "all.toml", "--id", "all") == ["api", "web"]
    assert producers(graft) == ["all", "all"]


@pytest.mark.parametrize("option", ["--from", "--only"])
def test_only_runs_of_the_same_directory_are_reused(graft, services, option):
    assert image(graft, "api") == "api"
    assert "no earlier run" in graft("run", "web", option, "push").err
    assert image(graft, "web") == "web"
    result = graft("run", "api", option, "push")
    assert "api" in result.out
    assert "web" not in result.out


def test_a_clone_keeps_its_hits_and_runs(graft, write, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "first/.git").mkdir(parents=True)
    write("first/flow.toml", IMAGE)
    shutil.copytree("first", "clone")
    assert image(graft, "first", "--id", "first") == "first"
    assert image(graft, "clone", "--from", "push") == "first"
    assert image(graft, "clone") == "first"
    assert producers(graft) == ["first"]


def test_directories_with_the_same_name_differ_within_a_repository(graft, write, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / ".git").mkdir()
    for service in ("api", "web"):
        (tmp_path / service / "ci").mkdir(parents=True)
        write(f"{service}/ci/flow.toml", IMAGE)
        image(graft, f"{service}/ci", "--id", service)
    assert producers(graft) == ["api", "web"]


def test_a_run_keeps_its_path_when_its_directory_is_renamed(graft, services):
    assert image(graft, "api", "--id", "once") == "api"
    Path("api").rename("moved")
    assert image(graft, "moved", "--id", "once") == "api"


@pytest.mark.parametrize("form", ["dag", "async", "named"])
def test_python_flows_with_the_same_function_name(graft, services, write, form):
    source = IN_PYTHON.format(
        options='(name="main")' * (form == "named"),
        prefix="async " * (form == "async"),
        wait="await " * (form == "async"),
    )
    for service in ("api", "web"):
        write(f"{service}/flow.py", source)
    assert image(graft, "api/flow.py") == "api"
    assert image(graft, "web/flow.py") == ("api" if form == "named" else "web")


def test_the_library_tells_directories_apart(services):
    assert [library.run(f"{service}/flow.toml")["image"] for service in ("api", "web")] == ["api", "web"]


@pytest.mark.parametrize(
    ("first", "second"), [("schedule add", "schedule add"), ("schedule add", "deploy"), ("deploy", "deploy")]
)
def test_the_flow_of_another_directory_is_not_replaced(graft, services, first, second):
    for _ in range(2):
        assert graft(*first.split(), "api").code == 0
    result = graft(*second.split(), "web")
    assert result.code == 2
    assert "web/flow.toml would replace api/flow.toml" in result.err
    assert json.loads(graft("schedule", "ls", "--json").out)["flow_path"] == "api/flow.toml"

    moved = Path("web/flow.toml")
    moved.write_text('name = "flow"\n' + moved.read_text())
    assert graft(*second.split(), "web").code == 0


def test_a_dry_run_reports_that_another_flow_would_be_replaced(graft, services):
    assert graft("deploy", "api").code == 0
    assert "would replace api/flow.toml" in graft("deploy", "web", "--dry-run").err


@pytest.mark.parametrize("call", ["graft.flow(file)()", "graft.arun(file)"])
def test_files_that_an_async_flow_calls_or_starts_have_their_own_entries(graft, services, write, call):
    write(
        "caller.py",
        f"""
        import graft

        @graft.flow(name="caller")
        async def caller():
            return {{"image": [(await {call})["image"] for file in ("api/flow.toml", "web/flow.toml")]}}
        """,
    )
    assert image(graft, "caller.py") == ["api", "web"]
    first = producers(graft)
    assert image(graft, "caller.py") == ["api", "web"]
    assert producers(graft) == first


def git(*arguments):
    subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@example.com", *arguments], check=True)


@pytest.mark.parametrize("command", ["deploy", "schedule add"])
def test_only_a_copy_of_the_same_repository_replaces_its_flow(graft, services, tmp_path, command):
    for service in ("api", "web"):
        git("init", "-q", service)
        git("-C", service, "add", ".")
        for message in (service, "second"):
            git("-C", service, "commit", "-q", "--allow-empty", "-m", message)
    git("clone", "-q", "--depth=1", (tmp_path / "api").as_uri(), "job-17")
    git("clone", "-q", "api", "clone")
    Path("api").rename("moved")

    for copy in ("job-17", "clone", "moved"):
        assert graft(*command.split(), f"{copy}/flow.toml").code == 0
    result = graft(*command.split(), "web/flow.toml")
    assert result.code == 2
    assert "would replace flow.toml of another directory or repository" in result.err


@pytest.mark.parametrize("command", ["deploy", "schedule add"])
def test_a_namesake_directory_outside_a_repository_replaces_nothing(graft, services, command):
    for service in ("api", "web"):
        Path(f"{service}/flows").mkdir()
        Path(f"{service}/flow.toml").rename(f"{service}/flows/flow.toml")
    for _ in range(2):
        assert graft(*command.split(), "api/flows").code == 0
    result = graft(*command.split(), "web/flows")
    assert result.code == 2
    assert "would replace flows/flow.toml of another directory" in result.err
