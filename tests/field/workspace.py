"""Two copies of a project that receive the same changes: one for Graft, and a twin for the bare commands."""

from __future__ import annotations

import os
import shlex
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from string import Template

from tests.field.project import Action, Project
from tests.field.tools import search_path

TIMEOUT_SECONDS = 600
# The runner of the tests may set variables with these prefixes, but a user's shell does not.
RUNNER_PREFIXES = ("GRAFT_", "GITHUB_", "PYTHON", "PYTEST_", "VIRTUAL_ENV", "UV_PYTHON", "UV_PROJECT", "FORCE_COLOR")
# With fixed authors and dates, both copies have the same commit ids.
IDENTITY = {"NAME": "Ada", "EMAIL": "ada@example.com", "DATE": "2026-01-01T12:00:00Z"}
ENVIRONMENT = {
    **{f"GIT_{role}_{key}": value for role in ("AUTHOR", "COMMITTER") for key, value in IDENTITY.items()},
    "GIT_CONFIG_GLOBAL": os.devnull,
    "DO_NOT_TRACK": "1",
    "UV_PYTHON_DOWNLOADS": "never",
    "UV_SYSTEM_CERTS": "true",
}


class ScenarioError(Exception):
    """A problem that prevents the comparison, such as a project that fails without Graft."""


@dataclass(frozen=True)
class Result:
    """What a user sees after a run. `products` is the output of the project's `inspect` command."""

    exit_status: int
    failed_steps: list[str]
    outputs: dict[str, str]
    products: str


class Workspace:
    """The copies of a project under `root`, with their shared packages, their variables and a log of all commands."""

    def __init__(self, project: Project, root: Path) -> None:
        self.project = project
        self.root = root
        self.directory = root / "graft" / "project"
        self.twin = root / "twin" / "project"
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(RUNNER_PREFIXES)}
        self.env |= ENVIRONMENT | {"PATH": search_path(project), "PACKAGES": str(root / "packages")}
        self.env["GRAFT_OBSERVE"] = os.environ.get("GRAFT_OBSERVE", "")
        # pytest scans and prunes the temporary directories of its earlier runs, including those of unrelated suites.
        self.env["TMPDIR"] = str(root / "tmp")

    def create(self) -> None:
        """Create both copies as git repositories with the branches `main` and `feature`."""
        self.root.mkdir(parents=True)
        (self.root / "tmp").mkdir()
        self._export(self.project.env)
        self._prepare(self.project.install, self.root)
        for directory in (self.directory, self.twin):
            self._create_copy(directory)

    def apply(self, action: Action) -> None:
        self._export(action.env)
        self._prepare(action.install, self.root)
        for directory in (self.directory, self.twin):
            self._prepare(action.run, directory)

    def run_twin(self) -> Result:
        """Run the flow's commands without Graft, until one fails."""
        outputs = {}
        for step, command in self.project.commands.items():
            process = self.shell(command, self.twin)
            if process.returncode:
                return Result(1, [step], {}, self.inspect(self.twin))
            if step in self.project.outputs:
                outputs[step] = process.stdout.rstrip("\n")
        return Result(0, [], outputs, self.inspect(self.twin))

    def inspect(self, directory: Path) -> str:
        """Describe the products in a copy. Those of the twin must exist."""
        process = self.shell(self.project.inspect, directory, check=directory == self.twin)
        return process.stdout + process.stderr

    def shell(self, command: str, directory: Path, *, check: bool = False) -> subprocess.CompletedProcess[str]:
        self.log(f"{time.strftime('%X')} {directory.relative_to(self.root)}$ {command}")
        process = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", command],
            cwd=directory,
            env=self.env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
        )
        self.log(process.stderr + process.stdout)
        if check and process.returncode:
            raise ScenarioError(f"`{command}` exited with {process.returncode}")
        return process

    def log(self, text: str) -> None:
        with (self.root / "day.log").open("a") as file:
            print(text, file=file)

    def _create_copy(self, directory: Path) -> None:
        repository = directory.with_name("repository") if self.project.is_worktree else directory
        repository.mkdir(parents=True)
        for name, text in self.project.files.items():
            (repository / name).parent.mkdir(parents=True, exist_ok=True)
            (repository / name).write_text(text)
        self._prepare("git init -qb main; git add .; git commit -qm 'Start the project'", repository)
        if self.project.is_worktree:
            self._prepare("git switch -q --detach; git worktree add -q ../project main", repository)
        self._prepare(self.project.setup, directory)
        self._prepare("git add .; git commit -q --allow-empty -m 'Add dependencies'; git switch -qc feature", directory)
        self._prepare(self.project.branch, directory)
        self._prepare("git add .; git commit -qm 'Add a feature'; git switch -q main", directory)

    def _prepare(self, command: str, directory: Path) -> None:
        if command:
            self.shell(command, directory, check=True)

    def _export(self, variables: dict[str, str]) -> None:
        for name, value in variables.items():
            self.env[name] = Template(value).substitute(self.env)
        # Only the differences are written, because the inherited variables may hold credentials.
        lines = [f"unset {name}\n" for name in os.environ if name not in self.env]
        lines += [f"export {name}={shlex.quote(value)}\n" for name, value in self.env.items() - os.environ.items()]
        (self.root / "env.sh").write_text("".join(sorted(lines)))
