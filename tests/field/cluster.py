"""Run each project on three members, also with one killed, and compare its outputs with those without Graft.

A bundle has no `.git`, `.venv` or `node_modules`, so the flow gets a first step that copies the project, as a checkout
would. After that step, a gate holds the run until the member has been killed.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from graft.api.exit_codes import WAITING
from tests.field.project import NAMES, Project, load_project
from tests.field.tools import install_graft, install_tools
from tests.field.workspace import Workspace
from tests.support.waiting import until_sync

REMEDY = re.compile(r"`graft (cancel [^`]*)` and then `graft (retry [^`]*)`")


def write_flow(workspace: Workspace) -> None:
    root = workspace.root
    project = workspace.project
    gate = f"echo $$ > {root}/held; until test -e {root}/go; do sleep 0.1; done"
    # The parent directory has the project's neighbours, such as a library.
    commands = {"checkout": f"cp -a {workspace.directory.parent}/. .", "gate": gate}
    for name, command in (*project.commands.items(), ("inspect", project.inspect)):
        commands[name] = f"cd project\n{command}"
    lines = []
    needs: list[str] = []
    for name, command in commands.items():
        # Members pass few variables to their steps.
        script = json.dumps(f". {root}/cluster-env.sh\n{command}")
        lines.append(f"nodes.{name} = {{ run = {script}, needs = {needs} }}")
        needs = [name]
    lines += (f"outputs.{name} = '${{ {name}.out }}'" for name in (*project.outputs, "inspect"))
    (root / "bundle").mkdir()
    (root / "bundle/cluster.toml").write_text("\n".join(lines))
    exports = (f"export {name}={shlex.quote(value)}\n" for name, value in workspace.env.items() if name.isidentifier())
    (root / "cluster-env.sh").touch(0o600)
    (root / "cluster-env.sh").write_text("".join(line for line in exports if not line.startswith("export PWD=")))


@contextmanager
def dev_cluster(graft: Path, root: Path) -> Iterator[subprocess.Popen[bytes]]:
    # A member must stay down for longer than its lease, or the run would simply continue there.
    with (root / "dev.log").open("w") as log:
        process = subprocess.Popen([graft, "dev", "--restart", "20s"], cwd=root, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


def find_member(process: int, cluster: int) -> int:
    """Return the ancestor of a step's process that `graft dev` has started."""
    while (parent := int(Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[1])) != cluster:
        process = parent
    return process


class Trial:
    """A project that is ready to run on the cluster in `root`, and its outputs without Graft."""

    def __init__(self, project: Project, graft: Path, root: Path) -> None:
        self.workspace = Workspace(project, root / project.name)
        self.workspace.create()
        write_flow(self.workspace)
        twin = self.workspace.run_twin()
        self._expected = twin.outputs | {"inspect": twin.products.rstrip("\n")}
        self._prefix = f". {root}/.graft-dev/env; {graft}"
        until_sync(lambda: len(re.findall("voter.* live", self.run("member ls").stdout)) == 3)

    def run(self, arguments: str) -> subprocess.CompletedProcess[str]:
        return self.workspace.shell(f"{self._prefix} {arguments}", self.workspace.root)

    def is_right(self, process: subprocess.CompletedProcess[str]) -> bool:
        return json.loads(process.stdout or "{}") == self._expected


def check_healthy(trial: Trial) -> bool:
    (trial.workspace.root / "go").touch()
    result = trial.run("run bundle/cluster.toml")
    has_passed = trial.is_right(result) and "warning" not in result.stderr
    verdict = "the same outputs" if has_passed else f"WRONG: {result.stderr}{result.stdout}"
    print(f"{trial.workspace.project.name}, on a healthy cluster: {verdict}", flush=True)
    return has_passed


def check_kill(trial: Trial, cluster: int) -> bool:
    workspace = trial.workspace
    project = workspace.project
    held = workspace.root / "held"
    held.unlink(missing_ok=True)
    (workspace.root / "go").unlink()
    trial.run(f"run bundle/cluster.toml --id {project.name} --detach")
    until_sync(lambda: held.exists() and held.read_text().endswith("\n"))
    os.kill(find_member(int(held.read_text()), cluster), signal.SIGKILL)
    (workspace.root / "go").touch()
    result = trial.run(f"resume {project.name}")
    verdict = "the same outputs"
    if result.returncode == WAITING and (remedy := REMEDY.search(result.stderr)):
        verdict = f"parked, and the same outputs after `graft {remedy[2]}`"
        trial.run(remedy[1])
        trial.run(f"resume {project.name}")
        result = trial.run(remedy[2])
    if not trial.is_right(result):
        verdict = f"WRONG: {result.stderr}{result.stdout}"
    print(f"{project.name}, with a member killed: {verdict}", flush=True)
    return trial.is_right(result)


def check_projects(projects: list[Project], graft: Path, root: Path, *, is_at_once: bool) -> bool:
    verdicts = []
    with dev_cluster(graft, root) as cluster:
        trials = (Trial(project, graft, root) for project in projects)
        if is_at_once:
            with ThreadPoolExecutor(len(projects)) as pool:
                # The list prepares all projects before the first one starts.
                verdicts += pool.map(check_healthy, list(trials))
        else:
            for trial in trials:
                verdicts += [check_healthy(trial), check_kill(trial, cluster.pid)]
    return all(verdicts)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.field.cluster", description=__doc__)
    parser.add_argument("projects", nargs="*", metavar="PROJECT", help=f"{', '.join(NAMES)} (default: all)")
    parser.add_argument("--at-once", action="store_true", help="start all projects together, and kill no member")
    options = parser.parse_args()
    projects = [load_project(name) for name in options.projects or NAMES]
    graft = install_graft()
    for project in projects:
        install_tools(project)
    with tempfile.TemporaryDirectory(prefix="field-") as temporary:
        return 0 if check_projects(projects, graft, Path(temporary), is_at_once=options.at_once) else 1


if __name__ == "__main__":
    sys.exit(main())
