"""Stateful models of the external services that mocked steps call.

A model receives every effect, even if the reply is then lost, and is recreated for each simulation. Besides the
built-in models of `graft.plan.sim_settings`, users can supply classes. These must be deterministic: no clock, no
randomness and no class-level state.

An undo is matched with its effect by what it sends. A real service does not know which step an undo belongs to. It sees
only the request, which must contain an identifier (the idempotency key or a returned id) or a reference (a value from
the original request, such as an order number). The built-in models know no service's schema, so they accept either in
any field.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol
from urllib.parse import parse_qsl, unquote

import msgspec
from attrs import Factory, define, evolve, frozen

from graft.errors import UsageError
from graft.plan.sim_settings import KEYLESS_MODELS, MODELS, Simulation, world_name

_ID_FIELD: Final = re.compile(r"(?i:(?:^|[_-])(?:id|key|ref|reference))$|[a-z]I[dD]$")
_TARGET_FIELD: Final = re.compile(r"(?i)(?:charge|payment|transaction)(?:_?id)?|message_?id")
_AMOUNT_FIELD: Final = re.compile(r"(?i)amount|cents|currency|price|total|quantity")
_URL: Final = re.compile(r"(?:\w+://[^/?]*)?([^?]*)\??(.*)", re.DOTALL)

Field = tuple[str, str]
"""The name and the text of a value."""


# Undo targets


def fields(value: Any, name: str = "") -> Iterator[Field]:
    """Yield the strings and integers nested in a value, each with the name of its innermost field."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from fields(item, key)
    elif isinstance(value, list):
        for item in value:
            yield from fields(item, name)
    elif type(value) in (str, int) and value != "":
        yield name, str(value)


def url_fields(url: str) -> list[Field]:
    """Return a URL's path segments, each named after the preceding one, and its query parameters."""
    path, query = _URL.findall(url)[0]
    segments = [unquote(segment) for segment in path.split("/") if segment]
    return [*zip(["", *segments], segments, strict=False), *parse_qsl(query)]


@define
class _Target:
    identifiers: set[str] = Factory(set)
    references: set[str] = Factory(set)

    def is_named_in(self, text: str) -> bool:
        """Return whether `text` contains a whole identifier: `ch_1` is not in `ch_12`, nor a key in its undo's key."""
        return any(
            name in text and re.search(rf"(?<![^\W_]){re.escape(name)}(?![\w\[]|\.undo)", text)
            for name in self.identifiers
        )


class UndoTargets:
    """The effects that one service has received, by idempotency key."""

    def __init__(self) -> None:
        self._targets: dict[str, _Target] = {}

    def __contains__(self, key: str) -> bool:
        return key in self._targets

    def add_request(self, key: str, sent: list[Field]) -> None:
        target = self._targets.setdefault(key, _Target({key}))
        target.references.update(text for name, text in sent if not _AMOUNT_FIELD.search(name))

    def add_response(self, key: str, response: Any) -> None:
        for name, text in fields(response):
            if not name or _ID_FIELD.search(name):
                self._targets[key].identifiers.add(text)
            elif not _AMOUNT_FIELD.search(name):
                self._targets[key].references.add(text)

    def find(self, intended: str, sent: list[Field]) -> str:
        """Return the key of the effect that an undo refers to, or "". The `intended` effect wins a tie."""
        targets = {intended: _Target({intended})} | self._targets
        text = "\n".join(text for _, text in sent)
        if named := next((key for key, target in targets.items() if target.is_named_in(text)), ""):
            return named
        if intended not in self:
            return ""  # its request never arrived, so a shared value proves nothing
        values = explicit_targets(sent) or {text for _, text in sent}
        best = max(targets, key=lambda key: len(values & targets[key].references))
        return best if values & targets[best].references else ""


def explicit_targets(sent: list[Field]) -> set[str]:
    """Return the values of fields such as `charge_id`, which take precedence over other references."""
    return {text for name, text in sent if _TARGET_FIELD.fullmatch(name)}


# The model interface


class Declined(Exception):
    """Raised by a model to reject an effect.

    Args:
        type: The error type that the step fails with, such as `http.402`.
    """

    def __init__(self, type: str) -> None:
        super().__init__(type)
        self.type = type


@frozen
class StepEffect:
    """A side effect of a step, as passed to a model's `handle` method.

    Attributes:
        step: The name of the step.
        key: The idempotency key, which is the same for every attempt.
        hands_on_key: True if the step sends that key to the service.
        undoes: The key of the effect that this one compensates, or "".
        target: The URL, command or function.
        method: The HTTP method, for a request.
        data: The request's `json`, the function's arguments or the command's `env`.
        inputs: All evaluated fields of the action, such as `headers` and `query`.
    """

    step: str
    key: str
    hands_on_key: bool
    undoes: str
    target: str
    method: str
    data: Any
    inputs: Mapping[str, Any] = Factory(dict)


@frozen
class WrongUndo:
    """An undo that refers to the effect with the key `actual` instead of its own, or to none if that is ""."""

    effect: StepEffect
    actual: str


class ServiceModel(Protocol):
    def handle(self, effect: StepEffect) -> Any:
        """Apply an effect and return the response, or None for the default result. May raise `Declined`."""


# Built-in models


class PaymentService:
    def __init__(self) -> None:
        self.charges: list[dict[str, Any]] = []
        self.refunds: list[dict[str, Any]] = []
        self._keys: dict[str, str] = {}  # idempotency key by charge id

    def handle(self, effect: StepEffect) -> Any:
        payments = [*self.charges, *self.refunds]
        if effect.hands_on_key and (
            duplicate := next((e for e in payments if self._keys[e["id"]] == effect.key), None)
        ):
            return {"id": duplicate["id"]}
        references = {effect.undoes} if effect.undoes else {text for _, text in fields(effect.data)}
        for charge in payments:
            if not references.isdisjoint((charge["id"], self._keys[charge["id"]])):
                if charge in self.charges:
                    self.charges.remove(charge)
                    self.refunds.append(charge)
                return {"id": charge["id"]}
        if effect.undoes:
            return None  # nothing to refund
        created = {"id": f"ch_{len(payments) + 1}", "step": effect.step, "data": effect.data}
        self._keys[created["id"]] = effect.key
        self.charges.append(created)
        return {"id": created["id"]}


class MailServer:
    def __init__(self) -> None:
        self.sent: list[dict[str, Any]] = []

    def handle(self, effect: StepEffect) -> None:
        self.sent.append({"step": effect.step, "data": effect.data})


class MessageQueue:
    def __init__(self) -> None:
        self._entries: list[tuple[str, dict[str, Any]]] = []  # (idempotency key, message)

    @property
    def messages(self) -> list[dict[str, Any]]:
        return [message for _, message in self._entries]

    def handle(self, effect: StepEffect) -> None:
        if effect.undoes:
            self._entries = [entry for entry in self._entries if entry[0] != effect.undoes]
        else:
            self._entries.append((effect.key, {"step": effect.step, "data": effect.data}))


class ObjectStore:
    def __init__(self) -> None:
        self.objects: dict[str, Any] = {}
        self.replaced: list[str] = []
        self._writers: dict[str, str] = {}  # the writer's idempotency key, by object name

    def handle(self, effect: StepEffect) -> Any:
        data = effect.data
        name = str(data["name"]) if isinstance(data, dict) and "name" in data else effect.target
        if effect.method == "GET":
            if name not in self.objects:
                raise Declined("http.404")
            return self.objects[name]
        if effect.undoes:
            for written in [name for name, writer in self._writers.items() if writer == effect.undoes]:
                self._remove(written)
        elif effect.method == "DELETE":
            self._remove(name)
        else:
            if self._writers.get(name, effect.key) != effect.key:
                self.replaced.append(name)
            self.objects[name], self._writers[name] = data, effect.key
        return None

    def _remove(self, name: str) -> None:
        self.objects.pop(name, None)
        self._writers.pop(name, None)


BUILTIN_MODELS: Final[dict[str, Callable[[], ServiceModel]]] = {
    "payments": PaymentService,
    "mail": MailServer,
    "queue": MessageQueue,
    "store": ObjectStore,
}


def _payload_fields(effect: StepEffect) -> list[Field]:
    """Return the values in an effect's payload, query and command line."""
    data = dict(parse_qsl(effect.data)) or effect.data if isinstance(effect.data, str) else effect.data
    return [*fields([data, effect.inputs.get("query"), list(effect.inputs.get("argv", ()))[1:]])]


def _request_fields(effect: StepEffect, *, url_is_name: bool) -> list[Field]:
    """Return the values by which an undo may refer to an effect. In a URL, `/orders/17` contributes `17`."""
    sent = _payload_fields(effect)
    sent += [(name, text) for name, text in fields(effect.inputs.get("headers")) if name.lower() == "idempotency-key"]
    if effect.method:
        path, _, query = effect.target.partition("?")
        segments = url_fields(path)
        sent += [*parse_qsl(query), *((name, text) for name, text in segments if name.endswith("s"))]
        sent += [("url", unquote(effect.target)), *segments[-1:]] if url_is_name else []
    return sent


# Loading


def load_models(simulation: Simulation) -> dict[str, Callable[[], ServiceModel]]:
    """Return a factory for each model that the mocks use. Raises `UsageError` if one cannot be loaded."""
    names = dict.fromkeys(mock.model for mock in simulation.mocks.values() if mock.model)
    names |= dict.fromkeys(route.model for route in simulation.environment.routes if route.model)
    return {
        name: BUILTIN_MODELS[name] if name in BUILTIN_MODELS else _load(name, Path(simulation.base)) for name in names
    }


def _load(target: str, base: Path) -> Callable[[], ServiceModel]:
    from graft.usercode.importer import import_or_refuse  # few flows have custom models

    model_class = import_or_refuse(target, base)
    if not isinstance(model_class, type) or not callable(getattr(model_class, "handle", None)):
        raise UsageError(f"`{target}` is not a model", hint="a model is a class with `def handle(self, effect)`")
    return partial(_guarded, target, model_class)


def _guarded(name: str, call: Callable[..., Any], *args: Any) -> Any:
    """Call user code, converting exceptions other than `Declined` to `UsageError`."""
    try:
        return call(*args)
    except Declined, UsageError:
        raise
    except Exception as error:
        raise UsageError(f"the model `{name}` failed: {type(error).__name__}: {error}") from error


class ServiceModels:
    """The model instances of one run.

    Attributes:
        responses: Their responses, by idempotency key.
        called: The `world` names of the models that received an effect.
        wrong_undos: The undos that did not refer to the effect that they compensate.
        unchecked_undos: The names of commands and functions that were assumed to undo the right effect.
    """

    def __init__(self, simulation: Simulation, factories: Mapping[str, Callable[[], ServiceModel]]) -> None:
        self._models = {name: make() for name, make in factories.items()}
        self._step_models = {step: mock.model for step, mock in simulation.mocks.items() if mock.model}
        self._targets = {name: UndoTargets() for name in factories if name in MODELS and MODELS[name].checks_undos}
        self._honors_keys = simulation.honor_keys
        self._keys = set[tuple[str, str, str]]()  # those that each keyless model has received, with their targets
        self._ignored_keys = set[str]()  # the keyless models that have received one twice
        self.responses: dict[str, Any] = {}
        self.called, self.unchecked_undos = set[str](), set[str]()
        self.wrong_undos: list[WrongUndo] = []

    def model_of(self, step: str) -> str:
        """Return the name of a step's model, or "". An undo defaults to the model of its step."""
        return self._step_models.get(step) or self._step_models.get(step.removesuffix(".undo"), "")

    def handle(self, effect: StepEffect, model: str = "") -> None:
        """Pass an effect to a model, by default that of its step. May raise `Declined`."""
        name = model or self.model_of(effect.step)
        self.called.add(world_name(name))
        if name in KEYLESS_MODELS and effect.hands_on_key and not effect.undoes:
            if (key := (name, effect.target, effect.key)) in self._keys:
                if name in self._honors_keys:
                    return
                self._ignored_keys.add(name)
            self._keys.add(key)
        targets = self._targets.get(name)
        if targets is not None and effect.undoes:
            effect = evolve(effect, undoes=self._resolve_undo(targets, effect))
            if not effect.undoes:
                return
        answer = _guarded(name, self._models[name].handle, effect)
        self.responses[effect.key] = _guarded(name, _plain, answer)
        if targets is not None and not effect.undoes and effect.method != "GET":
            targets.add_request(
                effect.key, _request_fields(effect, url_is_name=effect.method == "PUT" or name == "store")
            )
            targets.add_response(effect.key, answer)

    def ignored_key_hint(self, text: str) -> str:
        """Return a hint if a model that `text` names, as in `world.mail.sent`, has ignored a repeated key, or ""."""
        for name in sorted(self._ignored_keys):
            if f"world.{name}." in text:
                return (
                    f"the step sent an idempotency key, but the `{name}` model ignores keys. If your service honors "
                    f'them, set [sim] honor_keys = ["{name}"]'
                )
        return ""

    def add_alias(self, key: str, value: Any) -> None:
        """Accept a value as identifying an effect. A mock's `returns` can differ from the model's response."""
        for targets in self._targets.values():
            if key in targets:
                targets.add_response(key, value)

    def _resolve_undo(self, targets: UndoTargets, undo: StepEffect) -> str:
        """Return the key of the effect that the service would undo, or "", and record a mismatch."""
        # Collect all values that the undo sends.
        url = [("url", unquote(undo.target)), *url_fields(undo.target)] if undo.method else []
        sent = [*url, *_payload_fields(undo), *fields(undo.inputs.get("headers"))]
        actual = targets.find(undo.undoes, sent)
        if actual == undo.undoes or not (actual or undo.undoes in targets):
            return actual
        if not (actual or undo.method or explicit_targets(sent)):  # mocked code may look the effect up itself
            self.unchecked_undos.add(undo.step)
            return undo.undoes
        self.wrong_undos.append(WrongUndo(undo, actual))
        return actual

    def facts(self) -> dict[str, Any]:
        """Return the public attributes of each model, which invariants read as `world`."""
        return {world_name(name): _guarded(name, _public, model) for name, model in self._models.items()}


def _public(model: ServiceModel) -> dict[str, Any]:
    names = [name for name in dir(model) if not name.startswith("_")]
    return {name: _plain(value) for name in names if not callable(value := getattr(model, name))}


def _plain(value: Any) -> Any:
    """Return a copy that contains only JSON-like types."""
    return msgspec.to_builtins(value, str_keys=True, order="deterministic")
