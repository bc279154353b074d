"""The operations on a flow object that need more than the language: `graft_dsl` calls them, and `graft` provides them.

The attributes are set when the `graft` package is imported, which is before any module can import this one.
"""

from __future__ import annotations

TYPE_CHECKING = False  # `graft` imports this module, and must not import `typing`
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

run: Callable[[Any, dict[str, Any]], Any]
"""Run a flow with params, and return its outputs."""

validators: Callable[[Any], Any]
"""Return the targets of the steps that validate a flow's params, as attributes."""

display: Callable[[Any], dict[str, str]]
"""Return a flow's graph, or its errors, by MIME type."""
