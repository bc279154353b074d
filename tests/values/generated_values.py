"""Random values and exceptions, and the program that stores them in one process and restores them in another.

`python -m tests.values.generated_values ROLE FIRST COUNT FILE` handles COUNT seeds. The role `live` stores each case
and restores it at once, as a first execution does. `replay` only restores it, and `upgraded` does so with changed
classes. Each writes what a flow would observe to FILE.ROLE.
"""

import dataclasses
import datetime
import decimal
import enum
import json
import sys
import threading
import types
import typing
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from pathlib import Path
from random import Random

import attrs
import msgspec
import pydantic
import pydantic_core
from django.utils.functional import Promise, lazy

from graft.async_flows.exceptions import step_exception, store_exception
from graft.async_flows.values.unrecorded import Unrecorded
from graft.plan import ErrorRecord
from graft.plan.python_types import DICTS, FROZENDICT
from graft.values import CodecError, Decoder, Encoder

lazy_text = lazy(str, str)  # like `gettext_lazy`
T = typing.TypeVar("T")
NAMES = ["debit", "credit", "name", "tags", "when"]
KINDS = ["namedtuple", "dataclass", "slots", "attrs", "struct", "model", "enum", "flag"]
CHANGES = ["none", "reorder", "add_default", "add_required", "remove", "rename"]
HARMLESS = ["none", "reorder", "add_default"]
ADDED = "added"  # the field or member that an upgrade adds
PLAIN = (str, int, bytes, type(lazy_text("")))


class Page[T](pydantic.BaseModel):
    items: typing.Any


class Tagged(pydantic.BaseModel):
    """Its serializer gives it a JSON form, in which sets are lists."""

    tags: set[str]
    hidden: int = pydantic.Field(0, exclude=True)


class Abort(BaseException):
    pass


class Slotted(Exception):
    __slots__ = ("__code", "status")

    def __init__(self, status):
        super().__init__()
        self.status = status
        self.__code = 7

    def __str__(self):
        return f"code {self.__code}"


def make_class(kind, name, names, *, has_default=False, body=None):
    """Return a class with these fields or members. With `has_default`, the last field has a default."""
    required = names[:-1] if has_default else names
    body = {"__module__": __name__, **(body or {})}
    if kind in ("enum", "flag"):
        cls = (enum.Enum if kind == "enum" else enum.Flag)(name, names[::-1] if has_default else names)
    elif kind == "namedtuple":
        cls = namedtuple(name, names, defaults=[0] * has_default)
    elif kind in ("dataclass", "slots"):
        fields = required + [(ADDED, list, dataclasses.field(default_factory=list))] * has_default
        cls = dataclasses.make_dataclass(name, fields, frozen=True, slots=kind == "slots")
    elif kind == "attrs":
        fields = {field: attrs.field() if field in required else attrs.field(factory=list) for field in names}
        cls = attrs.make_class(name, fields, frozen=True, slots=True)
    elif kind == "struct":
        cls = msgspec.defstruct(name, required + [(ADDED, list, [])] * has_default, frozen=True)
    else:
        fields = {field: (typing.Any, ... if field in required else []) for field in names}
        cls = pydantic.create_model(name, **fields)
    for key, member in body.items():
        setattr(cls, key, member)
    return cls


def define_classes(is_upgraded):
    """Define a top-level class for each kind and each change that an upgrade makes to it."""
    for kind in KINDS:
        for change in CHANGES:
            names = NAMES[:3]
            if is_upgraded:
                names = {
                    "none": names,
                    "reorder": names[::-1],
                    "remove": names[1:],
                    "rename": ["other", *names[1:]],
                }.get(change, [*names, ADDED])
            name = f"{kind}_{change}"
            globals()[name] = make_class(kind, name, names, has_default=is_upgraded and change == "add_default")


class Generator:
    """Makes the value or the exception for one seed."""

    def __init__(self, seed):
        self.rng = Random(seed)
        self.changes = set()  # of the top-level classes that it has used
        self.has_methods = False  # it has made a class that no other process can have

    def word(self):
        return "".join(self.rng.choices("abcdé", k=self.rng.randrange(5)))

    def key(self, depth=2):
        choices = [self.word, self.word, lambda: self.rng.randrange(-9, 99), lambda: None, lambda: self.word().encode()]
        choices += [lambda: decimal.Decimal(self.rng.randrange(100, 999)) / 7, lambda: self.rng.random()]
        choices += [lambda: datetime.date.fromordinal(self.rng.randrange(1, 10**6)), lambda: self.instance(["enum"], 0)]
        if depth:
            choices += [
                lambda: tuple(self.some(self.key, depth - 1)),
                lambda: frozenset(self.some(self.key, depth - 1)),
            ]
            if FROZENDICT:
                choices.append(lambda: FROZENDICT({key: self.key(0) for key in self.some(self.key, depth - 1)}))
        return self.rng.choice(choices)()

    def some(self, make, *arguments):
        return [make(*arguments) for _ in range(self.rng.randrange(5))]

    def table(self, depth):
        return {key: self.value(depth) for key in self.some(self.key)}

    def value(self, depth=3):
        if not depth:
            return self.key(1)
        depth -= 1
        argument = self.rng.choice([int, list[str], int | None, Page[int], typing.Literal["a", 1], typing.Any])
        choices = [
            lambda: self.some(self.value, depth),
            lambda: deque(self.some(self.value, depth), 9),
            lambda: set(self.some(self.key) + self.some(self.word)),
            lambda: self.rng.choice([*DICTS, OrderedDict])(self.table(depth)),
            lambda: defaultdict(set, self.table(depth)),
            lambda: Counter(self.some(self.word)),
            lambda: lazy_text(self.word()),
            lambda: Page[argument](items=self.value(depth)),
            lambda: Page[self.run_time_class("model")](items=None),
            lambda: Tagged(tags=self.some(self.word)),
            *[lambda: self.instance(KINDS, depth)] * 6,
        ]
        return self.rng.choice(choices)()

    def run_time_class(self, kind, may_have_methods=False):
        body = {"version": self.rng.randrange(2)}
        if may_have_methods and self.rng.random() < 0.1:
            self.has_methods = True
            body["describe"] = lambda _: "described"
        return make_class(kind, "Row", self.rng.sample(NAMES, self.rng.randrange(1, 4)), body=body)

    def instance(self, kinds, depth):
        kind = self.rng.choice(kinds)
        if self.rng.random() < 0.5:
            cls = self.run_time_class(kind, may_have_methods=depth > 0)
        else:
            change = self.rng.choice(CHANGES + HARMLESS * 3)
            self.changes.add(change)
            cls = globals()[f"{kind}_{change}"]
        if kind == "enum":
            return self.rng.choice(list(cls))
        if kind == "flag":
            return cls(self.rng.randrange(1 << len(cls)))
        return cls(**{name: self.value(depth) for name in fields_of(cls)})

    def exception_class(self, depth=2):
        if depth and self.rng.random() < 0.4:
            body = {"code": self.rng.randrange(3), "__module__": self.rng.choice([__name__, "no_such_module"])}
            if self.rng.random() < 0.3:
                body["__str__"] = lambda error: f"{len(error.args)} problems"
            return type(self.rng.choice(["NoSuchKey", "Throttled"]), (self.exception_class(depth - 1),), body)
        return self.rng.choice([ValueError, KeyError, Exception, Abort, ConnectionError])

    def exception(self, depth=3):
        choices = [
            *[lambda: self.exception_class()(*self.some(self.value, 1))] * 5,
            lambda: OSError(self.rng.choice([2, 13, 999]), "failed", *self.some(lambda: self.word() + "\udc80")[:1]),
            lambda: UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
            lambda: ImportError("missing", name="module"),
            lambda: Slotted(self.value(1)),
            validation_error,
        ]
        if depth:
            count = self.rng.choice([*[1, 2, 3] * 5, 120] if depth == 1 else [1, 2])
            choices += [lambda: BaseExceptionGroup("group", [self.exception(depth - 1) for _ in range(count)])] * 2
        error = self.rng.choice(choices)()
        if depth:
            self.decorate(error, depth - 1)
        return error

    def decorate(self, error, depth):
        for name in self.rng.sample(["__cause__", "__context__", "orig", "errors_by_key", "data", "note", "lock"], 2):
            if name == "note":
                error.add_note(self.word())
            elif name == "lock":
                error.lock = threading.Lock()
            elif name == "data":
                error.data = self.value(2)
            elif name == "errors_by_key":
                error.errors_by_key = {self.word(): [self.exception(depth), error]}
            else:
                setattr(error, name, self.exception(depth))
        if self.rng.random() < 0.2:
            error.__cause__ = getattr(error, "orig", None)


class Checked(pydantic.BaseModel):
    count: int
    code: str
    name: str

    @pydantic.field_validator("code", "name")
    @classmethod
    def reject(cls, value):
        raise ValueError(value) if value else pydantic_core.PydanticCustomError("empty", "needs {n} letter", {"n": 1})


def validation_error():
    try:
        Checked(count=threading.Lock(), code="bad", name="")
    except pydantic.ValidationError as error:
        return error


def fields_of(cls):
    if attrs.has(cls):
        return list(attrs.fields_dict(cls))
    for attribute in ("_fields", "__struct_fields__", "__dataclass_fields__", "model_fields"):
        if hasattr(cls, attribute):
            return list(getattr(cls, attribute))
    return None


def observe(value, *, with_order, seen):
    """Return what a flow can tell about a value, as JSON. With `with_order`, that includes the order of sets."""

    def part(inner):
        return observe(inner, with_order=with_order, seen=seen)

    if isinstance(value, Promise):  # Django's lazy text is stored as text.
        value = str(value)
    cls = type(value)
    name = [cls.__name__, getattr(cls, "version", None)]
    if cls is Unrecorded or isinstance(value, type(threading.Lock())):
        return ["a lock" if isinstance(value, type(threading.Lock())) else "unrecorded"]
    if isinstance(value, BaseException):
        return observe_exception(value, part, seen, with_order)
    if isinstance(value, enum.Flag):
        return [name, sorted(flag.name for flag in value)]
    if isinstance(value, enum.Enum):
        return [name, value.name]
    if (fields := fields_of(cls)) is not None:
        return [name, {field: part(getattr(value, field)) for field in sorted(fields) if field != ADDED}]
    if isinstance(value, (set, frozenset)):
        members = [part(member) for member in value]
        return [name, members if with_order else sorted(members, key=json.dumps)]
    if isinstance(value, DICTS):
        return [name, repr(getattr(value, "default_factory", None)), [list(map(part, item)) for item in value.items()]]
    if isinstance(value, (list, tuple, deque)):
        return [name, getattr(value, "maxlen", None), list(map(part, value))]
    return [name, repr(value)]


def observe_exception(error, part, seen, with_order):
    if id(error) in seen:
        return ["the same as", seen[id(error)]]
    seen[id(error)] = len(seen)
    attributes = ["__cause__", "__context__", "__suppress_context__", "code", "status", "errno", "filename", "name"]
    attributes += ["start", *(name for name in vars(error) if not name.startswith("__graft"))]
    observed = {name: part(getattr(error, name, None)) for name in attributes}
    observed["classes"] = list(dict.fromkeys(base.__name__ for base in type(error).__mro__))
    observed["args"] = part(error.exceptions if isinstance(error, BaseExceptionGroup) else error.args)
    # The message of other exceptions is that of their arguments, whose fields an upgrade may reorder.
    if isinstance(type(error).__str__, types.FunctionType) and "problems" in str(error):
        observed["message"] = str(error)
    if isinstance(error, pydantic.ValidationError):
        observed["errors"] = part(error.errors())
    elif type(error).__module__ != __name__ and all(type(argument) in PLAIN for argument in error.args):
        observed["message"] = str(error)
    return observed


def restore(case):
    """Return what a flow observes of a stored case, and the form in which it would pass that on."""
    decoder = Decoder()
    decoder.history_version = 1
    try:
        if case["is_exception"]:
            value = step_exception(case["stored"], ErrorRecord("python.Error", "not rebuilt"), decoder)
        else:
            value = decoder.decode(case["stored"])
    except CodecError as error:
        return {"refusal": error.message}
    return {
        "ordered": observe(value, with_order=True, seen={}),
        "unordered": observe(value, with_order=False, seen={}),
        "argument": None if case["is_exception"] else Encoder(None).exact(value),
    }


def store(seed):
    generator = Generator(seed)
    is_exception = seed % 2 == 1
    value = generator.exception() if is_exception else generator.value()
    encoder = Encoder(None)
    data = store_exception(value, warn=encoder.warn) if is_exception else msgspec.json.encode(encoder.exact(value))
    case = {
        "is_exception": is_exception,
        "stored": msgspec.json.decode(data),
        "original": observe(value, with_order=False, seen={}),
        "warnings": list(encoder.warnings),
        "has_methods": generator.has_methods,
        "is_upgradable": generator.changes <= set(HARMLESS),
    }
    return case | restore(case)


def main(role, first, count, file):
    define_classes(is_upgraded=role == "upgraded")
    if role == "live":
        results = [store(seed) for seed in range(int(first), int(first) + int(count))]
    else:
        results = list(map(restore, json.loads(Path(f"{file}.live").read_text())))
    Path(f"{file}.{role}").write_text(json.dumps(results))


if __name__ == "__main__":
    main(*sys.argv[1:])
