"""Makes executor plug-ins discoverable without installing them."""

import os
import tomllib
from pathlib import Path

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "executor-plugin"


def install_plugins(directory, **modules):
    """Register the example type `detached` and any others in `directory`, and return the PYTHONPATH that finds them."""
    modules |= tomllib.loads((EXAMPLE / "pyproject.toml").read_text())["project"]["entry-points"]["graft.executors"]
    metadata = directory / "test_executors-1.0.dist-info"
    metadata.mkdir(parents=True, exist_ok=True)
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: test-executors\nVersion: 1.0\n")
    entries = "".join(f"{name} = {module}\n" for name, module in modules.items())
    (metadata / "entry_points.txt").write_text(f"[graft.executors]\n{entries}")
    return os.pathsep.join([str(directory), str(EXAMPLE)])
