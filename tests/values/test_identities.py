"""The identity of a stored value besides its content: its class, and for a flow, the order of its sets."""

import copy
import dataclasses
import enum
import json
import pickle
import typing
import zlib
from base64 import b64decode

import attrs
import msgspec
import pandas as pd
import pydantic
import pytest

from graft.async_flows.exceptions import step_exception, store_exception
from graft.plan import ErrorRecord
from graft.values import CodecError, Decoder, Encoder
from graft.values.params import without_identities

T = typing.TypeVar("T")
RECORD = ErrorRecord("python.Error", "not rebuilt")


class Page[T](pydantic.BaseModel):
    items: list[T]


def flow_decoder(history_version=1):
    decoder = Decoder()
    decoder.history_version = history_version
    return decoder


def in_another_process(stored):
    """Decode a value as if its local classes did not exist, by giving them names that none has."""
    return flow_decoder().decode(json.loads(json.dumps(stored).replace("<locals>", "<elsewhere>")))


def plain_values():
    @dataclasses.dataclass(order=True)
    class Box(typing.Generic[T]):
        item: T
        tags: list = dataclasses.field(default_factory=list)

    @dataclasses.dataclass
    class Crate(Box):
        size: int = 1

    @attrs.define
    class Part:
        name: str
        count: int = 1

    class Point(typing.NamedTuple):
        x: int
        y: int = 0

    class Line(msgspec.Struct, rename="camel"):
        unit_price: int = 0

    class Color(enum.StrEnum):
        RED = "red"

    class Mode(enum.IntFlag):
        READ = 1

    class User(pydantic.BaseModel):
        name: str = "ada"

    return [Box(1), Crate(2), Part("a"), Point(1), Line(), Color.RED, Mode(5), User(), Page[User](items=[User()])]


@pytest.mark.parametrize("value", plain_values(), ids=lambda value: type(value).__name__)
def test_a_local_class_without_code_is_rebuilt_without_a_warning(value):
    encoder = Encoder(None)
    first, second = in_another_process(encoder.exact([value, value]))
    assert type(first) is not type(value)
    assert (first, repr(first).replace("<elsewhere>", "<locals>"), encoder.warnings) == (second, repr(value), {})


def test_the_rows_of_frames_with_other_columns_stay_apart():
    rows = [next(pd.DataFrame([row]).itertuples()) for row in ({"a": 1, "b c": 2}, {"b": 3, "a": 4})]
    assert repr(flow_decoder().decode(Encoder(None).exact(rows))) == repr(rows)


def test_a_rebuilt_class_raises_where_the_original_has_code():
    @dataclasses.dataclass
    class Basket:
        items: list

        def __bool__(self):
            return bool(self.items)

    encoder = Encoder(None)
    basket = in_another_process(encoder.exact(Basket([])))
    assert "lacks `__bool__`" in next(iter(encoder.warnings))
    with pytest.raises(CodecError, match=r"`Basket\.__bool__` was not recorded"):
        bool(basket)


def test_describing_a_class_does_not_register_a_copy():
    registry = []

    class Plugin:
        def __init_subclass__(cls):
            registry.append(cls)

    @dataclasses.dataclass
    class Exporter(Plugin):
        name: str

    encoder = Encoder(None)
    assert flow_decoder().decode(encoder.exact(Exporter("csv"))) == Exporter("csv")
    assert registry == [Exporter]
    assert "cannot be rebuilt after a restart" in next(iter(encoder.warnings))


def test_type_arguments_that_cannot_be_recorded_are_reported():
    encoder = Encoder(None)
    encoder.exact(Page[typing.Annotated[int, "positive"]](items=[]))
    assert "may lose its type arguments" in next(iter(encoder.warnings))


@dataclasses.dataclass
class Counted:
    __slots__ = ("name", "reads")
    name: str


def test_a_slot_that_is_not_a_field_is_kept():
    value = Counted("a")
    value.reads = 3
    assert flow_decoder().decode(Encoder(None).exact(value)).reads == 3


def test_a_set_of_a_flow_works_like_any_other():
    names = flow_decoder().decode(Encoder(None).exact({"b", "a", "c"}))
    for other in (copy.copy(names), copy.deepcopy(names), pickle.loads(pickle.dumps(names)), {"a"} | names):
        assert list(other) == ["a", "b", "c"]
    assert pydantic.TypeAdapter(set[str]).validate_python(names, strict=True) == names
    assert sorted(msgspec.json.decode(msgspec.json.encode(names))) == ["a", "b", "c"]
    assert [names.pop() for _ in range(3)] == ["a", "b", "c"]
    with pytest.raises(KeyError):
        names.pop()


def test_an_older_history_gets_and_passes_values_as_before():
    values = [*plain_values(), {"a", "b"}]
    encoder = Encoder(None)
    encoder.history_version = 0
    stored = encoder.exact(values)
    assert stored == without_identities(Encoder(None).exact(values))
    assert type(flow_decoder(0).decode(stored[-1])) is set


def test_an_older_history_reads_the_tree_of_an_exception():
    error = ValueError("outer")
    error.__context__ = KeyError("inner")
    stored = json.loads(store_exception(error))
    contexts = [step_exception(stored, RECORD, flow_decoder(version)).__context__ for version in (0, 1)]
    assert repr(contexts) == "[None, KeyError('inner')]"


def test_secrets_are_redacted_before_an_exception_is_compressed():
    error = ValueError("hunter22 " * 20_000)
    stored = json.loads(store_exception(error, lambda data: data.replace(b"hunter22", b"***")))
    assert b"hunter22" not in zlib.decompress(b64decode(stored["graph"]))
    assert step_exception(stored, RECORD, flow_decoder()).args == ("*** " * 20_000,)


def test_an_exception_of_a_missing_library_keeps_its_name_and_bases():
    data = store_exception(json.JSONDecodeError("bad", "{", 1)).replace(b"json.decoder:", b"no_such_module:")
    error = step_exception(json.loads(data), RECORD, flow_decoder())
    assert (type(error).__name__, isinstance(error, ValueError), error.pos) == ("JSONDecodeError", True, 1)
