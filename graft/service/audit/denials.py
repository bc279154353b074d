"""The rate limit on audit records of denied requests."""

from __future__ import annotations

from collections import Counter
from typing import Final

from graft.observability.audit import AuditRecord

WINDOW_SECONDS: Final = 60.0
MAX_PER_SOURCE: Final = 20  # per window
MAX_HOSTS: Final = 32  # sources per window, after which further anonymous ones count as one
MAX_SOURCES: Final = 256  # the same for identities, so that anonymous traffic cannot hide them


class DenialLimiter:
    """A counter of denials by source, which is an identity or else a host."""

    def __init__(self) -> None:
        self._counts = Counter[tuple[str, str]]()  # by host and identity

    def admit(self, record: AuditRecord) -> bool:
        """Count a denial, and return whether to record it individually."""
        source = ("", record.identity) if record.identity else (record.address.rsplit(":", 1)[0], "")
        if source not in self._counts and len(self._counts) >= (MAX_SOURCES if record.identity else MAX_HOSTS):
            source = ("", "")
        self._counts[source] += 1
        return self._counts[source] <= MAX_PER_SOURCE

    def end_window(self) -> list[AuditRecord]:
        """Reset the counts, and return a summary for each source that exceeded the limit."""
        counts, self._counts = self._counts, Counter()
        return [
            AuditRecord("suppressed", f"{count - MAX_PER_SOURCE} more requests were rejected", *source)
            for source, count in counts.items()
            if count > MAX_PER_SOURCE
        ]
