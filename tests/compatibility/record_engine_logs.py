"""A pytest plugin that records the command logs of a release's own engine tests, with their final state hashes.

`freeze.py` runs it in a checkout of the release, and moves its `engine-logs.xz` to `fixtures/RELEASE-engine-logs.xz`.
"""

import lzma
from pathlib import Path

import msgspec
import pytest

from graft.engine import Engine
from graft.engine.commands import decode_command, encode_command

MAX_COMMANDS = 100


def state_hash(commands):
    engine = Engine(keep=True)
    for index, command in enumerate(commands, start=1):
        engine.apply(index, decode_command(command))
    engine.drain()
    return engine.state_hash()


@pytest.fixture(scope="session", autouse=True)
def record_logs():
    logs, apply = {}, Engine.apply

    def record(engine, index, command):
        if engine.applied == 0 or engine in logs:
            logs.setdefault(engine, []).append(encode_command(command))
        return apply(engine, index, command)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Engine, "apply", record)
        yield
    distinct = sorted({tuple(log) for log in logs.values() if len(log) <= MAX_COMMANDS})
    recorded = [(log, state_hash(log)) for log in distinct]
    Path("engine-logs.xz").write_bytes(lzma.compress(msgspec.msgpack.encode(recorded)))
