"""Waiting for descriptors in a process that gevent or eventlet may have patched."""

from __future__ import annotations

import select
from collections.abc import Sequence


def poll_descriptors(descriptors: Sequence[int], seconds: float | None, *, writing: bool = False) -> list[int]:
    """Wait until a descriptor can be read, or with `writing` until the first can be written.

    Return those that can be read, which include any that their peers have closed.
    """
    if not hasattr(select, "poll"):  # eventlet removes it.
        return select.select(descriptors, descriptors[:1] if writing else [], [], seconds)[0]
    poller = select.poll()
    for descriptor in descriptors:
        poller.register(descriptor, select.POLLIN)
    if writing:
        poller.register(descriptors[0], select.POLLIN | select.POLLOUT)
    ready = poller.poll(None if seconds is None else seconds * 1000)
    return [descriptor for descriptor, events in ready if events != select.POLLOUT]
