import importlib
import shutil
import sys
from pathlib import Path

import pytest

import graft


@pytest.fixture(scope="module")
def flows(tmp_path_factory):
    """Import the flows from a temporary working directory."""
    directory = tmp_path_factory.mktemp("library")
    shutil.copy(Path(__file__).with_name("library_flows.py"), directory)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))  # for `tests.support`
        patch.chdir(directory)
        patch.syspath_prepend(directory)
        yield importlib.import_module("library_flows")
        graft.shutdown()
        del sys.modules["library_flows"]
