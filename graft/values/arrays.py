"""Maps over arrays, series and indexes.

The engine cannot read a payload, so the producer lists the items in the tag. To keep other tags small, it does that
only for the parts of a value that the plan maps over (`graft.expressions.dataflow`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from graft.plan.python_types import ITERATED, ValuePath
from graft.plan.tags import Body, tag_body, view


def tags_at(stored: Any, path: ValuePath) -> Iterator[Body]:
    """Yield the bodies of the tags that `path` selects in a stored value."""
    body = tag_body(stored)
    if not path:
        yield from [body] if body else ()
        return
    container = view(stored, lambda opaque: opaque.get("items"))
    if isinstance(container, dict):
        parts = [part for key, part in container.items() if path[0] is None or str(path[0]) == key]
    elif isinstance(container, list):
        parts = [part for n, part in enumerate(container) if path[0] in (None, ITERATED, n, n - len(container))]
    else:
        return
    for part in parts:
        yield from tags_at(part, path[1:])
