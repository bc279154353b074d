"""The ids that the leader derives from a run. Every leader derives the same ones, also after a restore."""

from __future__ import annotations

import re
from base64 import b32encode
from hashlib import blake2b

from graft.engine.records import Run
from graft.namespaces import namespace_of, qualify
from graft.plan import Plan


def unique_text(run: Run, key: str) -> str:
    """Return 100 bits that identify an operation of a run. `key` must depend on the run's id."""
    data = blake2b(f"{run.started_wall} {key}".encode(), digest_size=15).digest()
    return b32encode(data).decode().lower()[:20]


def derived_run_id(starter: Run, plan: Plan, suffix: str) -> str:
    """Return the stored id for a run of `plan` that another run starts."""
    name = re.sub(r"^[^A-Za-z0-9]+|[^A-Za-z0-9._-]", "", plan.name)[:150] or "run"
    return qualify(namespace_of(starter.id), f"{name}-{suffix}")
