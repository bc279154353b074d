"""The tools of the field tests, and this checkout's Graft on conda-forge's Python."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import time
import tomllib
from pathlib import Path

from tests.field.project import Project

ROOT = Path(__file__).resolve().parents[2]
TOOLS = Path(os.environ.get("GRAFT_TEST_FIELD_TOOLS", ROOT / ".nox" / "field")).resolve()
BASE = TOOLS / "graft"
# The tests are about current versions, so an installation expires.
MAX_AGE_SECONDS = 30 * 24 * 3600


def install_graft() -> Path:
    """Install conda-forge's Python, uv and git, and return a `graft` command that runs this checkout on that Python."""
    versions = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"]
    _create_environment(BASE, [f"python{versions}", "uv", "git"])
    # Checkouts may share the tools. Selecting one with PYTHONPATH would also affect the projects' commands.
    venv = TOOLS / "checkouts" / hashlib.sha256(bytes(ROOT)).hexdigest()[:12]
    uv = [BASE / "bin/uv", "--quiet", "--system-certs"]
    subprocess.run([*uv, "venv", "--allow-existing", "--python", BASE / "bin/python", venv], check=True)
    requirements = ["--constraint", ROOT / "constraints.txt", "--editable", ROOT]
    subprocess.run([*uv, "pip", "install", "--python", venv, *requirements], check=True)
    return venv / "bin/graft"


def install_tools(project: Project) -> None:
    if project.conda:
        _create_environment(TOOLS / project.name, project.conda)


def search_path(project: Project) -> str:
    return os.pathsep.join([str(TOOLS / project.name / "bin"), str(BASE / "bin"), os.environ["PATH"]])


def _create_environment(prefix: Path, packages: list[str]) -> None:
    # The stamp is written last, so an interrupted installation is repeated.
    stamp = prefix / "field-packages.txt"
    request = " ".join(packages)
    if stamp.exists() and stamp.read_text() == request and time.time() - stamp.stat().st_mtime < MAX_AGE_SECONDS:
        return
    if shutil.which("micromamba") is None:
        raise SystemExit("Install micromamba, which provides the tools of the field tests.")
    print(f"installing {request} in {prefix}", flush=True)
    if (prefix / "conda-meta").is_dir():
        shutil.rmtree(prefix)
    options = ["--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]
    subprocess.run(["micromamba", "create", *options, "--prefix", prefix, *packages], check=True)
    stamp.write_text(request)
