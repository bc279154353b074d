"""Seed corpora: realistic inputs for each target, mostly from the tests and examples."""

from __future__ import annotations

import base64
import re
import zlib
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Final

import msgspec

from fuzz.messages import KINDS, encode_message
from fuzz.requests import valid_requests
from graft.api.runs import EventView
from graft.api.wire import pack
from graft.engine.commands import RegisterPlan, decode_command
from graft.interfaces import LogEntry
from graft.storage.segment_log import pack_frame
from graft.transport.proto.graft_pb2 import StartRequest

ROOT: Final = Path(__file__).resolve().parent.parent
TESTS: Final = ROOT / "tests"

CRONTAB: Final = """\
MAILTO=ann@example.com
CRON_TZ="Europe/Amsterdam"
# every night
5 4 * * * /usr/local/bin/backup.sh --all > /dev/null
@daily root cd /srv && make clean%yes%no \\% done
*/15 9-17 * * mon-fri true
"""
WORKFLOW: Final = """\
name: CI
on:
  push: {}
  schedule: [{ cron: '0 6 * * 1-5' }]
  workflow_dispatch: { inputs: { level: { type: choice, options: [a, b] } } }
env: { MODE: ci }
concurrency: { group: "${{ github.ref }}", cancel-in-progress: true }
jobs:
  test:
    strategy: { max-parallel: 2, matrix: { os: [linux, mac], py: ['3.11'], exclude: [{ os: mac }] } }
    steps: [{ uses: actions/checkout@v4 }, { id: t, run: 'make ${{ matrix.os }}', timeout-minutes: 10 }]
  deploy:
    needs: [test]
    if: github.ref == 'refs/heads/main' && !failure() || needs.test.result != 'success'
    steps: [{ run: ./deploy.sh, env: { TOKEN: "${{ secrets.TOKEN }}" }, continue-on-error: true }]
"""


@cache
def flows() -> tuple[str, ...]:
    files = [*TESTS.glob("dsl/golden/*/*.toml"), *ROOT.glob("examples/*/*.toml")]
    return tuple(file.read_text(errors="replace") for file in sorted(files))


@cache
def commands() -> tuple[bytes, ...]:
    """Return the commands from the examples' recorded logs."""
    entries: list[bytes] = []
    for file in sorted(TESTS.glob("engine/golden/examples/*.log")):
        entries += msgspec.msgpack.decode(zlib.decompress(base64.b64decode(file.read_text())), type=list[bytes])
    return tuple(entries)


def plans() -> Iterator[bytes]:
    for data in commands():
        command = decode_command(data)
        if isinstance(command, RegisterPlan):
            yield command.plan


def templates() -> Iterator[bytes]:
    for text in flows():
        yield from (sample.encode() for sample in re.findall(r'"([^"\n]*\$\{[^"\n]*)"', text))


def expressions() -> Iterator[bytes]:
    for sample in templates():
        yield from re.findall(rb"\$\{(.*?)\}", sample)


def types() -> Iterator[bytes]:
    for text in flows():
        yield from (sample.encode() for sample in re.findall(r'type\s*=\s*"([^"\n]+)"', text))


def messages() -> Iterator[bytes]:
    for line in (TESTS / "transport/wire.txt").read_text().splitlines():
        yield bytes.fromhex(line.split()[-1])


def frames() -> Iterator[bytes]:
    entries = [LogEntry(7 + number, 2, data) for number, data in enumerate(commands()[:3])]
    for hard_state in (None, b"state"):
        yield pack_frame(b"saltsalt", 0, (3, 7, 1, 1, 2, 1), hard_state, entries)[0]


def protobufs() -> Iterator[bytes]:
    yield from (bytes([number]) for number in range(len(KINDS)))
    yield encode_message(EventView, pack(EventView(1, "run", 2, "a", "started", "", 1)))
    yield from (encode_message(*sample) for sample in valid_requests())
    yield from (encode_message("Start", StartRequest(plan=plan, base="/")) for plan in plans())


SEEDS: Final[dict[str, Callable[[], Iterator[bytes]]]] = {
    "crontab": lambda: iter([CRONTAB.encode()]),
    "error_type": lambda: iter([b"http.4xx", b"exit.75", b"python.ValueError", b"signal.KILL", b"*", b"timeout"]),
    "expression": expressions,
    "flow_file": lambda: (text.encode() for text in flows()),
    "frame": frames,
    "log_entry": lambda: iter(commands()),
    "message": messages,
    "pattern": lambda: iter([b"^ord_[a-z0-9]+$\0ord_7", rb"(a|b)*\d{2,3}" + b"\0ab12", b"[^x]?.+\0y"]),
    "plan": plans,
    "program": lambda: (bytes(range(start, start + 48)) for start in range(0, 200, 7)),
    "protobuf": protobufs,
    "right_flow": lambda: (bytes(range(start, start + 64)) for start in range(0, 190, 5)),
    "template": templates,
    "type_text": types,
    "workflow": lambda: iter([WORKFLOW.encode()]),
}


def write_seeds(name: str, directory: Path) -> None:
    """Write one file per seed to the corpus directory, where libFuzzer also saves new inputs."""
    directory.mkdir(parents=True, exist_ok=True)
    for data in set(SEEDS[name]()):
        (directory / f"seed-{zlib.crc32(data):08x}").write_bytes(data)
