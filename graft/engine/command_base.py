"""The base class of replicated commands. `graft.engine.commands` lists and encodes them."""

from __future__ import annotations

from typing import ClassVar, dataclass_transform

import msgspec


@dataclass_transform(frozen_default=True)
class Command(msgspec.Struct, frozen=True, kw_only=True):
    tag: ClassVar[int]

    now: int = 0
    wall: int = 0
