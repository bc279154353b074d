"""Describe the records that a member and an app's worker exchange.

`freeze.py` runs this file with the code of a release, and saves the output as `protocol/VERSION.txt`.
"""

from msgspec import inspect

from graft.plan.calls import Activation, JournalPage
from graft.worker.hosts import app_wire

# A page and an activation travel as JSON inside other messages.
SENT = {"member": (app_wire.MemberMessage, JournalPage), "worker": (app_wire.WorkerMessage, Activation)}


def describe_protocol():
    """Return a line for each record and each of its fields. It starts with the sender and the record's name."""
    lines = []
    for sender, types in SENT.items():
        records = {}
        for info in inspect.multi_type_info(types):
            _describe_type(info, records)
        lines += [f"{sender} {name} {line}" for name in sorted(records) for line in records[name]]
    return lines


def _describe_type(info, records):
    """Return a type as text, and add the records in it to `records`."""
    match info:
        case inspect.StructType() | inspect.DataclassType() | inspect.NamedTupleType():
            return _describe_record(info, records)
        case inspect.UnionType(types=types):
            return "|".join(sorted(_describe_type(member, records) for member in types))
        case inspect.LiteralType(values=values):
            return "|".join(sorted(map(repr, values)))
        case inspect.CollectionType(item_type=item):
            return f"[{_describe_type(item, records)}]"
        case inspect.TupleType(item_types=items):
            return f"({','.join(_describe_type(item, records) for item in items)})"
        case inspect.DictType(key_type=key, value_type=value):
            return f"{{{_describe_type(key, records)}:{_describe_type(value, records)}}}"
        case inspect.CustomType(cls=cls):
            return cls.__name__
    return type(info).__name__.removesuffix("Type").lower()


def _describe_record(info, records):
    name = getattr(info, "tag", None) or info.cls.__name__
    if name in records:
        return name
    is_tuple = isinstance(info, inspect.NamedTupleType)
    is_positional = is_tuple or getattr(info, "array_like", False)
    is_strict = is_tuple or getattr(info, "forbid_unknown_fields", False)
    records[name] = [f"{'rejects' if is_strict else 'ignores'} unknown fields"]
    for index, field in enumerate(info.fields):
        key = f"{index}:{field.name}" if is_positional else field.encode_name
        presence = "required" if field.required else "optional"
        records[name].append(f"field {key} {presence} {_describe_type(field.type, records)}")
    return name


if __name__ == "__main__":
    print(*describe_protocol(), sep="\n")
