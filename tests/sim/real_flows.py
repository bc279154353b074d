"""Flows with real tasks, written to the working directory."""

from pathlib import Path
from textwrap import indent

from graft.sim.flow.exploration import named_trial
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


def real_flow(body, *, module="", node="", sim="", tier=None):
    """Return the simulator of a flow whose real step `load` has the given body."""
    keyword = "async def" if "await " in body else "def"
    Path("real_code.py").write_text(f"{HEADER}{module}\n{keyword} load(ctx, item: int = 0):\n{indent(body, '    ')}\n")
    Path("flow.toml").write_text(
        f"[nodes.load]\npython = 'real_code:load'\n{node}\n[sim]\n{sim}\n[sim.mock.load]\nreal = true\n"
    )
    return TestedFlow.of("flow.toml", 1, (), tier).simulator


def findings(simulator, *faults):
    """Return the findings of a run with the faults, by default a lost result of `load`."""
    trial = named_trial(simulator, faults or ["load:lost_reply"])
    result = simulator.replay(trial)
    assert set(result.struck) == set(trial.names)
    return "\n".join(finding.text for finding in result.findings)
