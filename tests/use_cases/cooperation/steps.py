"""The steps that the tests of started runs share. `project` is the fixture."""

import json

from tests.support.terminals import Program, graft_process
from tests.support.waiting import until_sync

RED = {"COLOR": "red"}
SEEN = {"result": "red v1 project"}


def run(project, *args, code=0, env=RED, cwd=None):
    """Run a command that must end with `code`, and return its standard output and standard error."""
    status, out, err = graft_process(*args, cwd=cwd or project.directory, env=env)
    assert status == code, out + err
    return out, err


def statuses(project):
    records = map(json.loads, run(project, "runs", "--json")[0].splitlines())
    return {record["run"]: record["status"] for record in records}


def exists(project, name):
    return (project.directory / name).exists()


def wait_for_file(project, name):
    until_sync(lambda: exists(project, name))


def kill_at(project, marker, *args):
    """Run a command, and send it SIGKILL once a step has created the file `marker`."""
    with Program(*args, cwd=project.directory, env=RED):
        wait_for_file(project, marker)


def edit_flows(project):
    project.write("flows.py", project.read("flows.py").replace(" v1 ", " v2 "))
