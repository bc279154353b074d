"""The audit log: repeat suppression and disk failures."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from graft.observability.audit import MAX_TRACKED_KEYS, REPEAT_SECONDS, RepeatFilter

FILL = """
import resource, sys
from pathlib import Path
from graft.observability.audit import AuditRecord, file_audit_sink
path = Path(sys.argv[1])
write = file_audit_sink(path)
write(AuditRecord("first", "one"))
size = path.stat().st_size
resource.setrlimit(resource.RLIMIT_FSIZE, (size + 20, resource.RLIM_INFINITY))  # as a disk that is almost full
write(AuditRecord("second", "two"))
resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
write(AuditRecord("third", "three"))
"""


def test_repeated_rejection_is_recorded_once_a_minute() -> None:
    repeats = RepeatFilter()
    repeated = [repeats.is_repeat(("tls", "10.0.0.9"), now) for now in (0.0, 0.2, REPEAT_SECONDS - 1, REPEAT_SECONDS)]
    assert repeated == [False, True, True, False]
    assert not repeats.is_repeat(("tls", "10.0.0.8"), 0.2)


def test_repeat_filter_memory_is_bounded() -> None:
    repeats = RepeatFilter()
    assert not any(repeats.is_repeat(n, 0.0) for n in range(3 * MAX_TRACKED_KEYS))
    assert len(repeats._recorded) <= MAX_TRACKED_KEYS


def test_full_disk_leaves_no_partial_line(tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, "-c", FILL, tmp_path / "audit.log"], capture_output=True, text=True)
    assert "cannot write to the audit log" in done.stderr, done
    assert [json.loads(line)["reason"] for line in (tmp_path / "audit.log").read_text().splitlines()] == [
        "first",
        "third",
    ]
