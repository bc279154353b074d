import os
import subprocess
import sys
import sysconfig
from pathlib import Path
from types import SimpleNamespace

import pytest
from uv import find_uv_bin

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="session")
def installed(tmp_path_factory):
    """Install Graft's wheel outside the checkout, in an environment that borrows the other packages of this one."""
    directory = tmp_path_factory.mktemp("installed")
    python = directory / "venv/bin/python"

    def run(*command, cwd=directory):
        return subprocess.check_output(command, cwd=cwd, env=os.environ | {"UV_OFFLINE": "1"}, text=True).strip()

    run(sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={directory}", cwd=ROOT)
    run(sys.executable, "-m", "venv", "--without-pip", "venv")
    run(find_uv_bin(), "pip", "install", "--no-deps", "--no-cache", f"--python={python}", *directory.glob("*.whl"))
    (packages,) = directory.glob("venv/lib/*/site-packages")
    # Python does not read the .pth files of a directory that is added this way, so the checkout stays invisible.
    (packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    assert Path(run(python, "-c", "import graft; print(graft.__file__)")).is_relative_to(packages)
    return SimpleNamespace(python=python, graft=python.with_name("graft"))
