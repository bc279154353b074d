"""An in-memory job store whose reads can lag, as on NFS."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from pathlib import Path

import trio


class SimulatedJobStore:
    """A `JobStore`. `get` and `names` miss a name until its time in `visible_at`, but `claim` does not."""

    url = "simulated:"

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.visible_at: dict[str, float] = {}
        self.reads = Counter[str]()

    def put(self, name: str, content: bytes | Path) -> None:
        self.objects[name] = content if isinstance(content, bytes) else content.read_bytes()

    def claim(self, name: str, content: bytes) -> bytes:
        return self.objects.setdefault(name, content)

    def get(self, name: str) -> bytes | None:
        self.reads["get"] += 1
        return self.objects.get(name) if self._is_visible(name) else None

    def download(self, name: str, target: Path) -> None:
        if (content := self.get(name)) is None:
            raise FileNotFoundError(name)
        target.write_bytes(content)

    def names(self, prefix: str) -> list[str]:
        self.reads["names"] += 1
        return [name for name in self.objects if name.startswith(f"{prefix}/") and self._is_visible(name)]

    def remove(self, names: Collection[str]) -> None:
        for name in names:
            self.objects.pop(name, None)

    def _is_visible(self, name: str) -> bool:
        return trio.current_time() >= self.visible_at.get(name, 0)
