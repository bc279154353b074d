"""Steps that generate and analyse a web server's access log."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import attrs

from graft import Context, KeptFile

PAGES = ("/", "/shop", "/shop/basket", "/news", "/about")
LINE_BYTES = 200


def record(megabytes: int, ctx: Context) -> KeptFile:
    """Generate a log and store it for downstream steps."""
    lines = (
        f'10.0.0.{n % 250} - - [22/Dec/2026:06:00:00 +0000] "GET {PAGES[n * n % 11 % len(PAGES)]} HTTP/1.1" 200'
        for n in range(1_000_000 // LINE_BYTES)
    )
    megabyte = b"".join(line.encode().ljust(LINE_BYTES - 1) + b"\n" for line in lines)
    log = ctx.scratch / "access.log"
    with open(log, "wb") as file:
        for _ in range(megabytes):
            file.write(megabyte)
    return ctx.keep(log)


@attrs.frozen
class Part:
    log: Path
    part: int
    parts: int


class Count:
    """A node that counts requests per page in one part of a log."""

    name = "count"

    def execute(self, ctx: Context, state: dict[str, int], config: Part) -> dict[str, int]:
        size = config.log.stat().st_size
        offset, end = (size * part // config.parts for part in (config.part, config.part + 1))
        counts = Counter[str]()
        with open(config.log, "rb") as file:
            if offset:  # a line belongs to the part in which it begins
                file.seek(offset - 1)
                offset += len(file.readline()) - 1
            while offset < end and not ctx.is_stopped:
                line = file.readline()
                offset += len(line)
                counts[line.split(b" ", 7)[6].decode()] += 1
        ctx.log("read until", offset)
        return dict(counts)


def add(counts: list[dict[str, int]]) -> dict[str, int]:
    return dict(sum(map(Counter, counts), Counter[str]()).most_common())
