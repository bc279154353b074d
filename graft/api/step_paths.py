"""Relations between step paths."""

from __future__ import annotations


def is_in_step(path: str, step: str) -> bool:
    """Return whether `path` is `step` or one of its descendants. The empty step is the whole run."""
    return step in ("", path) or path.startswith((f"{step}/", f"{step}["))
