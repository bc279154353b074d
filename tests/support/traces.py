"""A simulation trace whose records can be read back."""

from collections import deque

from graft.sim.trace import Record, Trace


class RetainingTrace(Trace):
    """A trace that retains its last `keep` records, or all of them if `keep` is None."""

    def __init__(self, keep: int | None = None) -> None:
        super().__init__()
        self._retained: deque[Record] = deque(maxlen=keep)

    def _flush(self) -> None:
        self._retained.extend(self._block)
        super()._flush()

    def records(self) -> list[Record]:
        self._flush()
        return list(self._retained)
