"""The identity of the Git repository, or else the directory, from which an unnamed flow is deployed or scheduled."""

from __future__ import annotations

import re
import subprocess
from contextlib import suppress
from pathlib import Path

from graft.plan import Plan
from graft.plan.flow_paths import flow_path, path_digest, with_repository


def identify_repository(plan: Plan, directory: Path) -> Plan:
    """Return a plan that names its repository, if its flow is unnamed. This blocks.

    No one mark survives every copy: a shallow clone lacks the first commit, and a new repository has no remote.
    """
    if not flow_path(plan):
        return plan
    if not (top := _git(directory, "rev-parse", "--show-toplevel")):
        return with_repository(plan, [path_digest(ascii(str(directory.resolve()))).hex()])
    # Only the end of the URL is the same for SSH and HTTPS, and the rest may hold a password.
    remote = _git(directory, "remote", "get-url", "origin") or top
    marks = [re.split("[/:]", remote.removesuffix(".git").rstrip("/"))[-1]]
    if _git(directory, "rev-parse", "--is-shallow-repository") == "false":
        marks += _git(directory, "rev-list", "--max-parents=0", "--first-parent", "HEAD").split()
    return with_repository(plan, marks)


def _git(directory: Path, *arguments: str) -> str:
    with suppress(OSError, subprocess.CalledProcessError):  # The repository is then unknown.
        command = ["git", *arguments]
        return subprocess.check_output(command, cwd=directory, stderr=subprocess.DEVNULL, errors="replace").strip()
    return ""
