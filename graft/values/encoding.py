"""Conversion of Python values to their stored form.

Dates, decimals, tuples, dataclasses and the like have a documented JSON form, which unannotated parameters receive.
They keep it next to tagged scalars such as NaN, so that the types in a result do not depend on its numbers. A value
with anything else in it, such as a data frame or a model, is stored *exactly*: every part keeps its type.
"""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from pathlib import PurePath
from typing import Any, BinaryIO, Final, cast

import msgspec

from graft.plan.calls import HISTORY_VERSION
from graft.plan.python_types import (
    DICTS,
    ITERATED,
    SECRET_RULE,
    Placeholder,
    ValuePath,
    field_values,
    is_array,
    is_lazy_text,
)
from graft.plan.tags import MAX_ARRAY_ITEMS, TAG, Body, make_tag, tag_body, view, wrap
from graft.values.class_descriptions import description_of, loss_of
from graft.values.classes import class_name, class_reference, instance_phrase, sent_with
from graft.values.payloads import PayloadStore, PayloadWriter
from graft.values.registry import NO_CODEC_HINT, CodecError, builtin_codecs, registered
from graft.values.subclasses import as_built_in, is_subclass_without_codec

JSON_SCALARS: Final = frozenset({str, int, bool, type(None)})
MAX_SUMMARY_CHARS: Final = 120
_NON_FINITE: Final = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")  # in MessagePack

Substitute = Callable[[Any, Any], Any]
"""A function that gets a value and its tag, and returns the tag to store (`graft.async_flows.values.received`)."""


def tags_at(stored: Any, path: ValuePath) -> Iterator[Body]:
    """Yield the bodies of the tags that `path` selects in a stored value.

    The engine cannot read a payload, so the producer lists the items in the tag. To keep other tags small, it does that
    only for the parts of a value that the plan maps over (`graft.expressions.dataflow`).
    """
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


def string_form(value: Any) -> str:
    """Encode a path, lazy text or a subclass of `str`, which msgspec does not know. Raises TypeError for any other."""
    if isinstance(value, PurePath):
        return str(value)
    if isinstance(value, str) and is_subclass_without_codec(value):
        return str.__str__(value)
    if is_lazy_text(value):
        return str.__str__(str(value))
    raise TypeError(class_name(type(value)))


def needs_tags(value: Any) -> bool:
    """Return whether JSON cannot represent a part of `value`. Other defects, such as cycles, do not count."""
    if type(value) in JSON_SCALARS:
        return False
    try:
        data = msgspec.json.encode(value, enc_hook=string_form)
        return _has_registered(value) or (b"null" in data and _has_non_finite(value))
    except Exception as error:
        return isinstance(error, TypeError)


def _has_non_finite(value: Any) -> bool:
    try:
        if not _NON_FINITE.search(msgspec.msgpack.encode(value, enc_hook=string_form)):
            return False
    except OverflowError:  # an integer of more than 64 bits
        pass
    return has_part(value, lambda part: type(part) is float and not math.isfinite(part))


def has_pandas_scalars(value: Any) -> bool:
    """Return whether a value that has a JSON form would lose a `Timestamp` or the like in it."""
    return "pandas" in sys.modules and has_part(value, lambda part: type(part).__module__.partition(".")[0] == "pandas")


def _has_registered(value: Any) -> bool:
    return bool(registered) and has_part(value, lambda part: type(part) in registered)


def has_part(value: Any, predicate: Callable[[Any], bool]) -> bool:
    """Search a value that has no cycles."""
    pending = [value]
    while pending:
        part = pending.pop()
        if type(part) in JSON_SCALARS:
            continue
        if predicate(part):
            return True
        if isinstance(part, DICTS):
            pending += part.values()
        elif isinstance(part, (list, tuple, set, frozenset)):
            pending += part
        elif type(part) is not float:
            pending += field_values(part).values()
    return False


class _Scalar:
    """A numpy or pandas scalar, wrapped so that msgspec passes it through."""

    def __init__(self, value: Any) -> None:
        self.value = value


def _wrap_scalar(value: Any) -> Any:
    is_numeric = type(value).__module__.partition(".")[0] in ("numpy", "pandas")
    is_scalar = is_numeric and (isinstance(value, str) or not hasattr(value, "__len__"))
    return _Scalar(value) if is_scalar else string_form(value)


def encode(value: Any, store: PayloadStore | None = None, *, pickle: bool = False) -> Any:
    """Return the stored form of a value. With `pickle`, parts without a codec are pickled. Raises CodecError."""
    return Encoder(store, pickle=pickle).encode(value)


class Encoder:
    """An encoder for one result. It rejects payloads that contain one of `secrets`."""

    def __init__(
        self,
        store: PayloadStore | None,
        *,
        pickle: bool = False,
        secrets: Sequence[bytes] = (),
        marks_defaults: bool = False,
    ) -> None:
        self.marks_defaults = marks_defaults  # set in an app: see `graft.plan.defaults`
        self._store, self._pickle, self._secrets = store, pickle, secrets
        self._codecs: dict[type, Any] = {}
        self._arrays: dict[int, tuple[Any, Any]] = {}  # each tag and its array, by the `id` of the tag's body
        self.history_version = HISTORY_VERSION  # older for the arguments in an older history, which are hashed
        self.substitute: Substitute = lambda value, tag: tag
        self.run_time_classes: dict[type, None] = {}  # those of the values so far, which no name identifies
        self.warnings: dict[str, None] = {}  # about what the values so far may lose
        self.is_exact = False  # whether the last value was stored exactly
        # Whether to store a subclass of `list` or `dict` as that type. The caller must then report the `warnings`.
        self.converts_containers = False

    def encode(self, value: Any) -> Any:
        """Return the stored form of a whole value. Raises CodecError."""
        self.is_exact = False
        try:
            if not self._pickle and (stored := self._with_json_forms(value)) is not msgspec.NODEFAULT:
                return stored
            self.is_exact = True
            return self.exact(value)
        except RecursionError:
            if self._pickle:
                return self._pickled(value)
            raise CodecError("contains itself or is nested too deeply") from None

    def list_items(self, stored: Any, paths: Iterable[ValuePath]) -> Any:
        """Add `items` to the arrays at `paths` in a value from this encoder, and return it. Raises CodecError."""
        for path in sorted(paths, key=len):  # the rows of a matrix before their own items
            for body in tags_at(stored, path):
                if id(body) in self._arrays and body["length"] <= MAX_ARRAY_ITEMS:
                    body["items"] = self.items(self._arrays.pop(id(body))[1])
        return stored

    def _with_json_forms(self, value: Any) -> Any:
        """Tag only the scalars in a value. Return NODEFAULT if that is not enough."""
        try:
            builtins = msgspec.to_builtins(value, builtin_types=(timedelta, _Scalar), enc_hook=_wrap_scalar)
            return msgspec.NODEFAULT if _has_registered(value) else self._tag_scalars(builtins)
        except TypeError, CodecError:
            return msgspec.NODEFAULT

    def _tag_scalars(self, value: Any) -> Any:
        if type(value) in JSON_SCALARS:
            return value
        if isinstance(value, (list, tuple)):
            return list(map(self._tag_scalars, value))
        if isinstance(value, dict):
            keys = msgspec.json.decode(msgspec.json.encode(dict.fromkeys(value)))
            if len(keys) < len(value):
                raise TypeError("the keys collide in JSON")
            return wrap(dict(zip(keys, map(self._tag_scalars, value.values()), strict=True)))
        if isinstance(value, timedelta):
            return value.total_seconds()
        return self.exact(value.value) if isinstance(value, _Scalar) else wrap(value)

    def exact(self, value: Any, step: str | int | None = None) -> Any:
        """Return a stored form that preserves every type. `step` is the value's key or index, for error messages."""
        cls = type(value)
        if cls in JSON_SCALARS:
            return value
        try:
            if cls is float:
                return wrap(value)
            if cls is list:
                return self.items(value)
            if cls is not dict:
                if self._is_converted(value):
                    return self._converted(value)
                if is_lazy_text(value):
                    return string_form(value)
                return self.substitute(value, self._tagged(value))
            if all(type(key) is str for key in value):
                return wrap(dict(zip(value, map(self.exact, value.values(), value, strict=False), strict=True)))
            return make_tag(
                "dict", state=[[self.exact(key), self.exact(item, str(key))] for key, item in value.items()]
            )
        except CodecError as error:
            if step is not None:
                error.path = (f".{step}" if isinstance(step, str) else f"[{step}]") + error.path
            raise

    def items(self, values: Iterable[Any]) -> list[Any]:
        return [self.exact(item, index) for index, item in enumerate(values)]

    def identify(self, cls: type) -> Body:
        """Return the fields of a tag from which `Decoder.class_of` finds a class."""
        body = {"type": class_reference(cls)}
        if self.history_version == 0:
            return body
        if loss := loss_of(cls):
            self.warn(loss)
        if description := description_of(cls):
            self.run_time_classes[cls] = None
            body["class"] = description
        return body

    def warn(self, text: str) -> None:
        self.warnings[text] = None

    def _is_converted(self, value: Any) -> bool:
        """Return whether a value is stored as its built-in base class, since nothing can keep its own."""
        if self._pickle or not (self.converts_containers or isinstance(value, str)):
            return False
        return is_subclass_without_codec(value)

    def _converted(self, value: Any) -> Any:
        plain = as_built_in(value)
        if not isinstance(plain, str):
            self.warn(f"{class_name(type(value))} is stored as a plain `{type(plain).__name__}`; {NO_CODEC_HINT}")
        return self.exact(plain)

    def _tagged(self, value: Any) -> Any:
        cls = type(value)
        if issubclass(cls, Placeholder) and not self._pickle:
            raise CodecError("is a `graft.secret` or another placeholder, which cannot be stored", hint=SECRET_RULE)
        if cls in registered:
            return self._custom(value)
        if cls not in self._codecs:
            self._codecs[cls] = builtin_codecs(cls)
        try:
            if self._codecs[cls] is not None:
                tag = self._codecs[cls].encode(value, self)
                if is_array(value):
                    self._arrays[id(tag[TAG])] = tag, value
                return tag
            error = CodecError(
                f"is {instance_phrase(class_name(cls))} that is not JSON serializable", hint=NO_CODEC_HINT
            )
        except CodecError as inner:
            error = inner
        except (TypeError, ValueError, ArithmeticError, NotImplementedError) as reason:
            error = _failure(value, reason)
        if self._pickle:
            return self._pickled(value)
        raise error

    def _custom(self, value: Any) -> Any:
        cls, codec = type(value), registered[type(value)]
        summary = str(codec.summary(value)) if codec.summary else ""
        if any(secret in summary.encode() for secret in self._secrets):  # truncation could leave a part of it
            summary = ""
        fields = {"summary": summary[:MAX_SUMMARY_CHARS], "type": class_reference(cls), "module": codec.module}
        return self.opaque(cls.__name__, value, codec.write, **fields)

    def _pickled(self, value: Any) -> Any:
        import cloudpickle  # type: ignore[import-untyped]

        class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
            def persistent_id(self, part: Any) -> str | None:
                """Refer to the classes of a by-value task, so that each receiver uses its own."""
                return class_reference(part) if isinstance(part, type) and part in sent_with else None

        def dump(value: Any, file: BinaryIO) -> None:
            (Pickler if sent_with else cloudpickle.Pickler)(file).dump(value)

        return self.opaque("pickle", value, dump, summary=class_name(type(value)))

    def opaque(self, codec: str, value: Any, write: Callable[[Any, BinaryIO], object], **fields: Any) -> Any:
        """Return a tag whose payload is what `write(value, file)` writes."""
        file = PayloadWriter(self._store, self._secrets)
        try:
            try:
                write(value, cast("BinaryIO", file))
            except Exception as error:
                if file.store_error is not None:
                    raise file.store_error from None
                if isinstance(error, CodecError):
                    raise
                raise _failure(value, error) from error
            return make_tag(codec, **fields, **file.commit())
        finally:
            file.discard()

    def embedded(self) -> Encoder:
        """Return an encoder for values inside a payload, which must not hide blob references or pickles."""
        encoder = Encoder(None, secrets=self._secrets)
        encoder.history_version = self.history_version
        encoder.run_time_classes = self.run_time_classes
        encoder.warnings = self.warnings
        return encoder


def _failure(value: Any, reason: Exception) -> CodecError:
    return CodecError(f"is {instance_phrase(class_name(type(value)))} that cannot be stored: {reason}")


def exact_value(value: Any, encoder: Callable[[], Encoder]) -> Any:
    """Return the stored form from which a value comes back with all its types. Raises CodecError."""
    try:
        return value if type(value) in JSON_SCALARS else encoder().exact(value)
    except RecursionError:
        raise CodecError("contains itself or is nested too deeply") from None
