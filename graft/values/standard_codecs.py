"""Exact codecs for the standard library's types. A view is the documented JSON form."""

from __future__ import annotations

import base64
import ipaddress
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from fractions import Fraction
from importlib import import_module
from pathlib import PosixPath, PurePosixPath, PureWindowsPath
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from graft.plan.python_types import DICTS
from graft.plan.tags import Body, make_tag
from graft.values import record_codecs
from graft.values.decoding import Decoder
from graft.values.encoding import Encoder
from graft.values.sets import BUILT_IN_SETS, stable_set

_NETWORKING: Final = [getattr(ipaddress, f"IPv{n}{kind}") for n in "46" for kind in ("Address", "Network", "Interface")]
_STRINGS: Final = (Decimal, UUID, PosixPath, PurePosixPath, PureWindowsPath, *_NETWORKING)
_NUMBERS: Final = (complex, Fraction)  # opaque, because expressions would compare them as strings
_COLLECTIONS: Final = (tuple, set, frozenset)
_TABLES: Final[tuple[type, ...]] = (OrderedDict, Counter, *DICTS[1:])
_FACTORIES: Final = {cls.__name__: cls for cls in (list, set, dict, int, float, str, Counter)}
_FROM_VIEW: Final[dict[type, Callable[[Any], Any]]] = {
    **{cls: cls for cls in (*_STRINGS, *_COLLECTIONS, *_TABLES)},
    date: date.fromisoformat,
    bytes: base64.b64decode,
    bytearray: lambda text: bytearray(base64.b64decode(text)),
}
_CLASSES: Final[dict[str, Any]] = {
    cls.__name__: cls for cls in (*_FROM_VIEW, *_NUMBERS, datetime, time, timedelta, defaultdict, deque)
}


def supports(cls: Any) -> bool:
    return _CLASSES.get(cls.__name__) is BUILT_IN_SETS.get(cls, cls) or record_codecs.supports(cls)


def encode(value: Any, encoder: Encoder) -> Any:
    cls = BUILT_IN_SETS.get(type(value), type(value))
    if _CLASSES.get(cls.__name__) is cls:
        return make_tag(cls.__name__, **_fields(cls, value, encoder))
    return record_codecs.encode(value, encoder)


def _fields(cls: type, value: Any, encoder: Encoder) -> Body:
    if cls in _NUMBERS:
        return {"state": str(value)}
    if cls is timedelta:
        return {"value": value.total_seconds(), "type": [value.days, value.seconds, value.microseconds]}
    if cls in (datetime, time):
        return {"value": msgspec.to_builtins(value), "type": [encode_zone(value.tzinfo), value.fold]}
    if cls in _COLLECTIONS:
        items = encoder.items(value)
        return {"value": items if cls is tuple else sorted(items, key=repr)}  # cache keys need a stable order
    if cls is deque:
        return {"value": encoder.items(value), "type": value.maxlen}
    if cls is defaultdict:
        if value.default_factory not in (None, *_FACTORIES.values()):
            raise TypeError("its default factory is not a built-in type; convert it with `dict()`")
        return {"value": encoder.exact(dict(value)), "type": getattr(value.default_factory, "__name__", "")}
    if cls in _TABLES:
        return {"value": encoder.exact(dict(value))}
    return {"value": str(value) if cls in _STRINGS else msgspec.to_builtins(value)}


def decode(body: Body, decoder: Decoder) -> Any:
    codec = body["codec"]
    if codec in record_codecs.CODECS:
        return record_codecs.decode(body, decoder)
    value = decoder.decode(body.get("value"))
    match codec:
        case "set" | "frozenset" if decoder.is_replayed:
            return stable_set(_CLASSES[codec], value)
        case "timedelta":
            return timedelta(*body["type"])
        case "datetime" | "time":
            parsed, zone = _CLASSES[codec].fromisoformat(value), decode_zone(body["type"][0])
            if codec == "datetime" and hasattr(zone, "localize"):  # pytz has one object for each offset
                return parsed.astimezone(zone)
            return parsed.replace(tzinfo=zone, fold=body["type"][1])
        case "deque":
            return deque(value, body["type"])
        case "defaultdict":
            return defaultdict(_FACTORIES.get(body["type"]), value)
    if (cls := _CLASSES.get(codec)) is None:
        raise LookupError("this version of Graft has no such codec")
    return cls(body["state"]) if cls in _NUMBERS else _FROM_VIEW[cls](value)


def encode_zone(zone: tzinfo | None) -> Any:
    """Return the JSON form of a time zone. Raises TypeError if it has neither a name nor a fixed offset."""
    if zone is None:
        return None
    if isinstance(zone, ZoneInfo) and zone.key:
        return zone.key
    if type(zone).__module__.startswith("pytz") and (name := getattr(zone, "zone", None)):
        return {"pytz": name}
    if (offset := zone.utcoffset(None)) is None:
        raise TypeError(f"the time zone {zone!r} has no name; use `zoneinfo.ZoneInfo`")
    is_named = isinstance(zone, timezone) and zone.tzname(None) != timezone(offset).tzname(None)
    return [offset.total_seconds(), *([zone.tzname(None)] if is_named else [])]


def decode_zone(stored: Any) -> Any:
    match stored:
        case str():
            return ZoneInfo(stored)
        case {"pytz": name}:
            try:
                return import_module("pytz").timezone(name)
            except ImportError:  # pandas 3 does not install it
                return ZoneInfo(name)
        case [seconds, *name]:
            return timezone(timedelta(seconds=seconds), *name)
    return None
