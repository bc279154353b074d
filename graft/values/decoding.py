"""Conversion of stored values back to Python values."""

from __future__ import annotations

import base64
import io
import sys
from collections.abc import Callable, Iterable
from importlib import import_module
from typing import Any, BinaryIO

from graft.errors import GraftError
from graft.plan.python_types import SECRET_RULE, Placeholder
from graft.plan.tags import Body, describe, is_hint, json_form, tag_body, view
from graft.values.class_descriptions import field_names, parse_description
from graft.values.classes import ALIAS_HINT, Importer, find_class, has_finder, load_module, qualified_name
from graft.values.payloads import PayloadStore
from graft.values.registry import CodecError, codecs_of, registered
from graft.values.run_time_classes import RunTimeClasses
from graft.values.sets import with_stable_sets


def decode(
    stored: Any, store: PayloadStore | None = None, *, pickle: bool = False, importer: Importer = import_module
) -> Any:
    """Return the Python value for a stored one. Pickles are loaded only with `pickle`. Raises CodecError."""
    return Decoder(store, pickle=pickle, importer=importer).decode(stored)


class Decoder:
    """A decoder that imports the modules of users' classes with `importer`."""

    def __init__(
        self, store: PayloadStore | None = None, *, pickle: bool = False, importer: Importer = import_module
    ) -> None:
        self._store, self._pickle, self._importer = store, pickle, importer
        self._classes: dict[str, type] = {}
        self._preferred: dict[str, type] = {}
        self._store_error: Exception | None = None
        self._missing: tuple[str, Exception | None] = ("", None)  # the last class that was not found, and the error
        self.can_import: Callable[[str], bool] = has_finder  # whether a new process would find a module
        self.history_version: int | None = None  # of the async flow whose function gets the values, if one does
        self.codecs: dict[str, Callable[[Body], Any]] = {}  # for further tags, such as those inside an exception
        self.run_time_classes = RunTimeClasses()
        self.on_restored: Callable[[Any, Any], None] | None = None  # gets each value that had a tag, and that tag
        self.task_classes: Callable[[str], Iterable[type]] = lambda _: ()  # loads a by-value task; workers only

    @property
    def is_replayed(self) -> bool:
        """True if the values are for an async flow, in a history that must see the same ones in every process."""
        return self.history_version is not None and self.history_version > 0

    def stabilize(self, value: Any) -> Any:
        """Return a value that was converted from JSON, with the sets that `decode` would have given it."""
        return with_stable_sets(value) if self.is_replayed else value

    def prefer(self, classes: Iterable[type]) -> None:
        """Use these classes instead of importing them. A reloaded module may have others of the same names."""
        preferred = {qualified_name(cls): cls for cls in classes}
        self._preferred |= preferred
        self._classes |= preferred

    def decode(self, stored: Any) -> Any:
        """Return a new Python value that shares nothing with `stored`. Raises CodecError."""
        if type(stored) is list:
            return list(map(self.decode, stored))
        if type(stored) is not dict:
            return stored
        if (body := tag_body(stored)) is None:
            return dict(zip(stored, map(self.decode, stored.values()), strict=True))
        if is_hint(body):
            return self.decode(json_form(stored))
        try:
            value = view(stored) if body["codec"] == "float" else self._restore(body)
        except Exception as error:
            if isinstance(error, GraftError) or error is self._store_error:
                raise
            reference, reason = self._missing
            if error is reason:
                raise missing_class(reference, error) from None
            if isinstance(error, ModuleNotFoundError):
                raise CodecError(f"cannot restore {describe(body)}: {error}", hint=_install_hint(error)) from None
            raise CodecError(f"cannot restore {_describe(body)}: {error}") from error
        if self.on_restored is not None:
            self.on_restored(value, stored)
        return value

    def _restore(self, body: Body) -> Any:
        if "module" in body:
            return self._custom(body)
        if body["codec"] in self.codecs:
            return self.codecs[body["codec"]](body)
        if body["codec"] == "dict":
            return dict(self.decode(body["state"]))
        if body["codec"] == "pickle":
            return self._unpickle(body)
        return codecs_of(body["codec"].partition(".")[0]).decode(body, self)

    def _custom(self, body: Body) -> Any:
        cls = self.find_class(body["type"])
        if cls not in registered:
            load_module(body["module"], self._importer)
        if cls not in registered:
            raise LookupError(f"importing `{body['module']}` does not register its codec")
        with self.open(body) as file:
            return registered[cls].read(file)

    def _unpickle(self, body: Body) -> Any:
        if not self._pickle:
            raise ValueError("no task of this flow enables `pickle`")
        import pickle

        importer, sent_class = self._importer, self.find_class

        class Unpickler(pickle.Unpickler):
            def persistent_load(self, reference: Any) -> Any:
                return sent_class(reference)

            def find_class(self, module: str, name: str) -> Any:
                found = super().find_class(load_module(module, importer).__name__, name)
                is_placeholder = isinstance(found, type) and issubclass(found, Placeholder)
                return _NestedSecret if is_placeholder else found

        with self.open(body) as file:
            return Unpickler(file).load()

    def class_of(self, body: Body, base: type = object) -> Any:
        """Return the subclass of `base` that `Encoder.identify` has described in a tag."""
        return self.find_class(body["type"], base, body.get("class", ""))

    def find_class(self, reference: str, base: type = object, description: str = "") -> Any:
        """Return the subclass of `base` that a reference names, or else a description if it was made at run time."""
        cls = self._described_class(reference, description) if description else self._named_class(reference)
        if not issubclass(cls, base):
            raise TypeError(f"`{reference}` is not a subclass of {base.__name__}")
        return cls

    def _described_class(self, reference: str, description: str) -> type:
        preferred = self._preferred.get(reference)
        if preferred is not None and field_names(preferred) == parse_description(description).fields:
            return preferred
        return self.run_time_classes.find(description, self.find_class, lambda name: load_module(name, self._importer))

    def _named_class(self, reference: str) -> type:
        reference, _, target = reference.partition("@")
        if target and reference not in self._classes:
            self._classes = {qualified_name(cls): cls for cls in self.task_classes(target)} | self._classes
        if reference not in self._classes:
            try:
                # A flow would not recognize the class of an earlier version, which a new process would lack anyway.
                self._classes[reference] = find_class(reference, self._importer, accepts_unloaded=not self.is_replayed)
            except (ImportError, LookupError) as error:
                self._missing = (reference, error)
                raise
        return self._classes[reference]

    def open(self, body: Body) -> BinaryIO:
        """Open the payload of a tag."""
        if "data" in body:
            return io.BytesIO(base64.b64decode(body["data"]))
        if self._store is None:
            raise ValueError("its content is in the blob store, which is not available here")
        try:
            return self._store.open(body["blob"])
        except Exception as error:
            self._store_error = error
            raise


def missing_class(reference: str, reason: Exception | None = None) -> CodecError:
    """Return the error for a stored value or exception whose class cannot be found."""
    module, _, name = reference.partition("@")[0].partition(":")
    message = f"cannot restore a stored `{module}.{name}`: {reason or 'its class cannot be imported'}"
    hint = f"{ALIAS_HINT}, with an import or an assignment of `{name.partition('.')[0]}` in the module `{module}`"
    if isinstance(reason, ModuleNotFoundError) and reason.name and reason.name.partition(".")[0] not in sys.modules:
        hint += f"; if it is from a library, {_install_hint(reason)}"
    return CodecError(message, hint=hint)


def _install_hint(error: ModuleNotFoundError) -> str:
    return f"install `{str(error.name).partition('.')[0]}` in the environment of {sys.executable}"


def _describe(body: Body) -> str:
    """Describe a value, with the name of its class if that is a user's."""
    if body["codec"] in ("enum", "namedtuple", "record", "pydantic.model"):
        return f"a stored {body['type'].partition(':')[2].partition('@')[0]}"
    return describe(body)


class _NestedSecret:
    """A stand-in for a pickled placeholder. A task may ignore it, but fails if it uses it.

    Refusing to pickle one would break the runs that have already done so, because a replay must give the same bytes.
    """

    def __setstate__(self, state: object) -> None:
        pass

    def __repr__(self) -> str:
        return f"<{SECRET_RULE}>"

    def _refuse(self, *_: object) -> Any:
        raise TypeError(SECRET_RULE)

    __str__ = __format__ = __eq__ = __len__ = __add__ = __radd__ = encode = _refuse
    __hash__ = object.__hash__
