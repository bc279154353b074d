"""`graft.logger`, which keeps a replay from repeating a flow's log records in the application's own handlers."""

from __future__ import annotations

import logging
from collections.abc import MutableMapping
from typing import Any, Final

from graft.async_flows import interpreter
from graft.async_flows.step_loop import StepLoop


class FlowLogger(logging.LoggerAdapter[logging.Logger]):
    """The logger `graft.flow`, which is silent while the calling flow replays. It has the usual methods."""

    def isEnabledFor(self, level: int) -> bool:
        loop: object = interpreter.get_running_loop()
        if isinstance(loop, StepLoop) and loop.is_replaying:
            return False
        return super().isEnabledFor(level)

    def process(self, msg: object, kwargs: MutableMapping[str, Any]) -> tuple[object, MutableMapping[str, Any]]:
        # The base class would discard the caller's `extra`.
        return msg, kwargs


logger: Final = FlowLogger(logging.getLogger("graft.flow"))
