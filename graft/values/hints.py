"""Type hints on a JSON form, for the parts that an annotation alone would not restore.

`Shipping` does not say that a value was an `Express`, nor `datetime` its time zone. Storing every result exactly was
rejected: it is far slower, and unannotated parameters must keep receiving the JSON form. A hint is a tag whose view is
that form, so only an annotated parameter notices it (`graft.usercode.typed_arguments`). Its body has one of::

    state           the exact stored form of a value that is restored as a whole
    type            the class of a container or record, whose parts follow their annotations
    type and state  the class of a dict, and the exact forms of an empty one and of its keys, by their JSON forms
"""

from __future__ import annotations

import marshal
import math
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Collection, Iterable
from copy import copy
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from graft.plan.defaults import with_changed_fields
from graft.plan.python_types import DICTS, field_annotations
from graft.plan.tags import HINT, make_tag, tag_body
from graft.values.classes import class_name, class_reference, instance_phrase
from graft.values.defaults import own_result_marks
from graft.values.encoding import Encoder, string_form
from graft.values.registry import CodecError

SCALARS: Final = frozenset({str, int, float, bool, type(None)})
ALWAYS_EXACT: Final = frozenset({date, Decimal, UUID, bytes})  # if the annotation names them
_DICTS: Final = (dict, Counter, OrderedDict, defaultdict)
_COLLECTIONS: Final = (list, tuple, set, frozenset)


def is_json(value: Any) -> bool:
    """Return whether JSON represents a value exactly, without a walk in Python."""
    if type(value) is float:
        return math.isfinite(value)
    if type(value) in SCALARS:
        return True
    try:
        marshal.dumps(value, 4)  # rejects subclasses and `frozendict`, which may compare equal
        return bool(msgspec.json.decode(msgspec.json.encode(value)) == value)
    except ValueError, TypeError, RecursionError:
        return False


def is_lossy(value: Any) -> bool:
    """Return whether the JSON form and the class of a value are not enough to restore it, apart from its parts."""
    cls: Any = type(value)
    if cls is datetime or cls is time:
        zone = value.tzinfo
        if zone is None or value.fold:
            return bool(value.fold)
        offset = zone.utcoffset(None)
        is_named = isinstance(zone, timezone) and zone.tzname(None) != timezone(offset).tzname(None)
        return offset is None or is_named or isinstance(zone, ZoneInfo) or bool(offset % timedelta(minutes=1))
    if cls is timedelta:
        return abs(value.days) > 36_500 and bool(value.microseconds)  # beyond the precision of a float
    if isinstance(value, Enum):
        return type(value.value) not in (str, int)
    return _is_lossy_class(cls)


@lru_cache(maxsize=1024)
def _is_lossy_class(cls: type) -> bool:
    if field_annotations(cls) is None:
        return issubclass(cls, (dict, *_COLLECTIONS)) and cls not in (dict, *_COLLECTIONS)
    if issubclass(cls, msgspec.Struct):
        return cls.__struct_config__.array_like
    return any(field.name.startswith("_") and field.eq for field in getattr(cls, "__attrs_attrs__", ()))  # omitted


def is_easily_lost(value: Any) -> bool:
    """Return whether a value always gets a hint, since its consumers may be unknown, as for a cached result."""
    if type(value) in DICTS:
        return not all(type(key) is str for key in value)
    return _is_derived_record(value.__class__) or is_lossy(value)


@lru_cache(maxsize=1024)
def _is_derived_record(cls: type) -> bool:
    bases = (base.__module__.partition(".")[0] for base in cls.__mro__[1:])
    return field_annotations(cls) is not None and any(name not in ("builtins", "typing", "msgspec") for name in bases)


class Hinter:
    """Adds hints to the parts of a value that are easily lost or are instances of `classes`.

    With `marks_changes`, each record also lists the fields that another release must not drop (`graft.plan.defaults`).
    One list for the whole value would be smaller, but would not follow an item of a map or a field into another task.
    """

    def __init__(self, classes: Collection[type] = (), *, marks_changes: bool = False) -> None:
        self._classes = classes
        self._marks_changes = marks_changes
        self._encoder = Encoder(None)
        self._skipped = SCALARS | ALWAYS_EXACT.difference(classes)
        self.failures: dict[int, CodecError] = {}  # by the `id` of a part that no hint can describe

    def add(self, stored: Any, value: Any) -> Any:
        """Return `stored`, the JSON form of `value`, with hints. Its lists and tables are changed in place."""
        if type(value) in self._skipped or tag_body(stored):
            return stored
        hinted = self._add_type(stored, value)
        if self._marks_changes and (changed := own_result_marks(value)):
            return with_changed_fields(hinted, changed)
        return hinted

    def _add_type(self, stored: Any, value: Any) -> Any:
        if type(value) in self._classes or is_easily_lost(value):
            try:
                body = self._describe(value)
            except CodecError as error:
                self.failures[id(value)] = error
            else:
                return make_tag(HINT, value=self._add_to_parts(stored, value) if "type" in body else stored, **body)
        return self._add_to_parts(stored, value)

    def _add_to_parts(self, stored: Any, value: Any) -> Any:
        parts: Iterable[tuple[Any, Any]] = ()
        if isinstance(value, dict):
            parts = zip(_json_keys(value), value.values(), strict=True)
        elif isinstance(value, _COLLECTIONS):
            parts = enumerate(value)
        elif type(stored) is dict and not isinstance(value, Enum):
            names = field_annotations(value.__class__) or ()
            keys = zip(getattr(value, "__struct_encode_fields__", names), names, strict=True)
            parts = ((key, getattr(value, name)) for key, name in keys if key in stored)
        for key, part in parts:
            if type(part) not in self._skipped:
                stored[key] = self.add(stored[key], part)
        return stored

    def _describe(self, value: Any) -> dict[str, Any]:
        cls: Any = type(value)
        if cls in _DICTS:
            empty, keys = copy(value), dict(zip(_json_keys(value), value, strict=True))
            empty.clear()
            return {"type": class_reference(cls), "state": self._encoder.items([empty, keys])}
        if cls in _COLLECTIONS or (field_annotations(cls) is not None and not _is_lossy_class(cls)):
            return {"type": class_reference(cls)}
        if issubclass(cls, (dict, *_COLLECTIONS)):
            raise CodecError(f"is {instance_phrase(class_name(cls))} that cannot be stored with its class")
        return {"state": self._encoder.exact(value)}


def _json_keys(table: dict[Any, Any]) -> Iterable[str]:
    if all(type(key) is str for key in table):
        return table
    return msgspec.json.decode(msgspec.json.encode(dict.fromkeys(table), enc_hook=string_form), type=dict[str, None])
