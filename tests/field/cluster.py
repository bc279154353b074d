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
from contextlib import contextmanager
from pathlib import Path

from tests.field.project import NAMES, Project, load_project
from tests.field.tools import install_graft, install_tools
from tests.field.workspace import Workspace
from tests.support.waiting import until_sync

REMEDY = re.compile(r"warning: .*?`graft (retry [^`]*)`", re.DOTALL)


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


def check_project(project: Project, graft: Path, root: Path, cluster: int) -> list[str]:
    """Return the project's wrong results."""
    workspace = Workspace(project, root / project.name)
    workspace.create()
    write_flow(workspace)
    twin = workspace.run_twin()
    expected = twin.outputs | {"inspect": twin.products.rstrip("\n")}
    prefix = f". {root}/.graft-dev/env; {graft}"

    def run(arguments: str) -> subprocess.CompletedProcess[str]:
        return workspace.shell(f"{prefix} {arguments}", workspace.root)

    def is_right(process: subprocess.CompletedProcess[str]) -> bool:
        return json.loads(process.stdout or "{}") == expected

    until_sync(lambda: len(re.findall("voter.* live", run("member ls").stdout)) == 3)
    problems = []
    (workspace.root / "go").touch()
    healthy = run("run bundle/cluster.toml")
    if not is_right(healthy) or "warning" in healthy.stderr:
        problems.append(f"on a healthy cluster: {healthy.stderr}{healthy.stdout}")

    held = workspace.root / "held"
    held.unlink(missing_ok=True)
    (workspace.root / "go").unlink()
    run(f"run bundle/cluster.toml --id {project.name} --detach")
    until_sync(lambda: held.exists() and held.read_text().endswith("\n"))
    os.kill(find_member(int(held.read_text()), cluster), signal.SIGKILL)
    (workspace.root / "go").touch()
    result = run(f"resume {project.name}")
    verdict = "the same outputs"
    if not is_right(result) and (remedy := REMEDY.search(result.stderr)):
        verdict = f"the same outputs after `graft {remedy[1]}`"
        result = run(remedy[1])
    if not is_right(result):
        problems.append(f"with a member killed: {result.stderr}{result.stdout}")
    print(f"{project.name}: {'; '.join(problems) or f'right, and with a member killed, {verdict}'}", flush=True)
    return problems


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.field.cluster", description=__doc__)
    parser.add_argument("projects", nargs="*", metavar="PROJECT", help=f"{', '.join(NAMES)} (default: all)")
    projects = [load_project(name) for name in parser.parse_args().projects or NAMES]
    graft = install_graft()
    for project in projects:
        install_tools(project)
    with tempfile.TemporaryDirectory(prefix="field-") as temporary, dev_cluster(graft, Path(temporary)) as cluster:
        problems = [check_project(project, graft, Path(temporary), cluster.pid) for project in projects]
    return 1 if any(problems) else 0


if __name__ == "__main__":
    sys.exit(main())
