"""Flows with real tasks, written to the working directory."""

from contextlib import contextmanager, nullcontext
from pathlib import Path
from textwrap import indent

import pytest

from graft.sim.flow.exploration import named_trial
from graft.sim.flow.sweep import CYCLE, FlowSweep
from graft.testing.simulation import TestedFlow

HEADER = """\
import gzip, json, os, sqlite3, tempfile
from contextlib import closing
from datetime import datetime
from pathlib import Path

def sql(script):
    with closing(sqlite3.connect('shop.db')) as db:
        db.executescript(script)

def append(name, line):
    with open(name, 'a') as file:
        print(line, file=file)
"""
NATIVE = """\
import ctypes, os, struct
LIBC = ctypes.CDLL(None)

def native_append(path, text='native'):
    descriptor = LIBC.open(os.fsencode(path), os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    return descriptor >= 0 and LIBC.write(descriptor, text.encode(), len(text)) >= 0 and not LIBC.close(descriptor)

def native_connect(port):
    descriptor, address = LIBC.socket(2, 1, 0), struct.pack('=H', 2) + struct.pack('!H4B8x', port, 127, 0, 0, 1)
    is_connected = LIBC.connect(descriptor, address, len(address)) == 0
    LIBC.close(descriptor)
    return is_connected
"""
"""Functions that raise no audit events, like those of a C library."""


@pytest.fixture(autouse=True)
def small_working_directory(tmp_path, monkeypatch):
    """Leave the repository, which real tasks would get a copy of."""
    monkeypatch.chdir(tmp_path)


def project_bytes(root=None):
    files = (path for path in (root or Path.cwd()).rglob("*") if "__pycache__" not in path.parts)
    return {path: path.is_file() and path.read_bytes() for path in files}


@contextmanager
def unchanged(root=None):
    """Assert that the block leaves a directory, by default the working directory, byte for byte as it was."""
    before = project_bytes(root)
    try:
        yield
    finally:
        assert project_bytes(root) == before


def real_flow(body, *, module="", node="", sim="", tier=None, faults=(), mock="real = true", **options):
    """Return the simulator of a flow whose real step `load` has the given body."""
    keyword = "async def" if "await " in body else "def"
    Path("real_code.py").write_text(f"{HEADER}{module}\n{keyword} load(ctx, item: int = 0):\n{indent(body, '    ')}\n")
    Path("flow.toml").write_text(
        f"[nodes.load]\npython = 'real_code:load'\n{node}\n[sim]\n{sim}\n[sim.mock.load]\n{mock}"
    )
    return simulator_of("flow.toml", tier=tier, faults=faults, **{"real": False} | options)


def simulator_of(flow, *, tier=None, faults=(), real=True, escapes=False):
    """Return the simulator of a flow. If it `escapes`, it changes real files on purpose."""
    with nullcontext() if escapes else unchanged():
        return TestedFlow.of(flow, 1, faults, tier, real=real).simulator


def findings(simulator, *faults):
    """Return the first lines of the findings of a run with the faults, by default a lost result of `load`."""
    trial = named_trial(simulator, faults or ["load:lost_reply"])
    with unchanged():
        result = simulator.replay(trial)
    assert set(result.struck) == set(trial.names)
    return "\n".join(finding.text.partition("\n")[0] for finding in result.findings)


def sweep_tasks(simulator, until=""):
    """Try every fault inside the tasks, and return the sweep. It stops at a finding with the text `until`, if given."""
    assert (simulator.baseline.status, simulator.baseline.findings) == ("succeeded", ())
    sweep = FlowSweep()
    with unchanged():
        for seed in range(simulator.seeds_for_tasks):
            if seed % CYCLE != CYCLE - 1:
                sweep.add(simulator.run_seed(seed))
            if until and until in _findings_text(sweep):
                break
    return sweep


def problems(simulator, until=""):
    """Return the text of all that `sweep_tasks` finds."""
    return _findings_text(sweep_tasks(simulator, until))


def _findings_text(sweep):
    return "\n".join(failure.finding.text for failure in sweep.findings.values())
