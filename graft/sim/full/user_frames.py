"""The means to tell the user's code from that of Graft and of libraries."""

from __future__ import annotations

import sys
import sysconfig
from collections.abc import Iterator
from contextvars import ContextVar
from types import FrameType
from typing import Final

LIBRARIES: Final = tuple(
    {sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")}
    | {entry for entry in sys.path if entry.endswith(("/site-packages", "/dist-packages"))}  # user and system packages
)

in_step: Final[ContextVar[str]] = ContextVar("in_step", default="")
"""The path of the step whose code is running, or ""."""


def user_frames() -> Iterator[FrameType]:
    """Yield the calling frames of the user's code, from the innermost."""
    yield from filter(is_user_frame, frames_of_task(sys._getframe(1)))


def is_user_frame(frame: FrameType) -> bool:
    is_own = frame.f_globals.get("__name__", "").startswith(("graft.", "graft_dsl."))
    return not is_own and not frame.f_code.co_filename.startswith((*LIBRARIES, "<"))


def is_library_import() -> bool:
    """Return whether an installed package is initializing, which may probe the system or write its own cache."""
    frames = frames_of_task(sys._getframe(1))
    modules = (frame.f_code for frame in frames if frame.f_code.co_name == "<module>")
    return next((code.co_filename.startswith(LIBRARIES) for code in modules), False)


def frames_of_task(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame and its callers, up to the simulator's event loop."""
    while frame is not None and frame.f_globals.get("__name__") not in (
        "trio._core._run",
        "graft.sim.flow.world.simulation",
    ):
        yield frame
        frame = frame.f_back
