"""Declarations of the external service models that mocks can use, implemented in `graft.sim.flow.models`.

Invariants read their fields, as in `world.payments.charges`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from attrs import field, frozen

from graft.plan.trees import Type


@frozen
class ModelField:
    type: Type
    doc: str


@frozen
class WorldModel:
    """A service model and its readable fields.

    Attributes:
        is_idempotent: It deduplicates requests by idempotency key.
        checks_undos: An undo must identify the effect that it compensates.
    """

    doc: str
    fields: Mapping[str, ModelField] = field(hash=False)
    is_idempotent: bool = False
    checks_undos: bool = True


_SENT: Any = ("list", ("record", (("step", "string"), ("data", "any"))))
_CHARGES: Any = ("list", ("record", (("id", "string"), ("step", "string"), ("data", "any"))))

MODELS: Final[dict[str, WorldModel]] = {
    "payments": WorldModel(
        "a payment service with idempotency keys. An undo refunds the charge that it identifies, as does any request "
        "that names the charge's `id` or its step's key",
        {
            "charges": ModelField(_CHARGES, "charges that were not refunded"),
            "refunds": ModelField(_CHARGES, "refunded charges"),
        },
        is_idempotent=True,
    ),
    "mail": WorldModel(
        "a mail server without idempotency keys: duplicates are delivered",
        {"sent": ModelField(_SENT, "sent messages, in order")},
        checks_undos=False,
    ),
    "queue": WorldModel(
        "a queue without idempotency keys. An undo removes the messages that it identifies",
        {"messages": ModelField(_SENT, "queued messages, in order")},
    ),
    "store": WorldModel(
        "an object store, keyed by the request's `name` or URL. Writes overwrite, `GET` reads, and `DELETE` or an "
        "undo removes the object that it identifies",
        {
            "objects": ModelField(("table", "any"), "stored objects, by name"),
            "replaced": ModelField(("list", "string"), "names of objects that one step wrote and another overwrote"),
        },
    ),
}


def world_name(model: str) -> str:
    """Return a model's name under `world`, such as `Class` for `package.module:Class`."""
    return model.rpartition(":")[2].rpartition(".")[2]
