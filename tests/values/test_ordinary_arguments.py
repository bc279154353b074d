"""Params and results that need no annotation or codec: an optional param, and subclasses of the JSON types."""

import builtins
import dataclasses
import enum
from collections.abc import Mapping
from datetime import date
from pathlib import Path

import pytest
from django.utils.functional import lazy
from django.utils.safestring import mark_safe

import graft
from graft import flow, task
from graft.testing import Signal, play
from graft.values import CodecError, Decoder, Encoder
from tests.async_flows.sites import local, steady_clock  # noqa: F401

# ruff: noqa: F811

site = graft.App("ordinary-arguments")
HTML = "<p>Hello</p>"
LAZY_HTML = lazy(lambda: HTML, str)()  # as from `gettext_lazy`
Frozen = getattr(builtins, "frozendict", dict)


class Serialized(dict): ...


class Rows(list): ...


class Email(str):
    def __str__(self):
        return "hidden"

    @property
    def domain(self):
        return self.partition("@")[2]


class Color(enum.StrEnum):
    RED = "red"


@dataclasses.dataclass
class Contact:
    email: str

    def __post_init__(self):
        self.email = Email(self.email)


@task
def render() -> str:
    return mark_safe(HTML)


@task
def show(value) -> str:
    return f"{type(value).__name__} {value}"


@task
def serialize():
    return Serialized(rows=Rows([(1, 2)]))


@task
def domain_of(contact: Contact) -> str:
    return contact.email.domain


@site.flow
async def mail(html: str, user=None):
    return [await show(value) for value in (html, await render(), mark_safe(HTML), user)]


@site.flow
def mail_dag(html: str, user=None):
    return [show(value) for value in (html, render(), mark_safe(HTML), user)]


def test_an_optional_param_takes_any_value_and_a_subclass_of_str_is_a_string():
    with site.testing():
        for function in (mail, mail_dag):
            for user, shown in [
                (7, "int 7"),
                (None, "NoneType None"),
                ({mark_safe("a"): Email("b")}, "dict {'a': 'b'}"),
            ]:
                assert graft.run(function, {"html": mark_safe(HTML), "user": user}) == [*[f"str {HTML}"] * 3, shown]


@site.flow
def computes(count=None, user=None):
    return [count + 1, user["name"], user, mail_dag("", count)[3]]


def test_a_dag_computes_with_an_optional_param():
    run = play(computes, params={"count": 1, "user": {"name": "ada"}}, real=True)
    assert run.result() == [2, "ada", {"name": "ada"}, "int 1"]


@pytest.mark.parametrize(
    ("value", "pickle", "cls"), [(Email("red"), False, str), (Email("red"), True, Email), (Color.RED, False, Color)]
)
def test_a_codec_or_pickle_keeps_the_class_of_a_string(value, pickle, cls):
    restored = Decoder(pickle=pickle).decode(Encoder(None, pickle=pickle).exact(value))
    assert (type(restored), restored) == (cls, "red")


@flow
async def serializes():
    return await show(await serialize())


async def test_a_subclass_of_dict_or_list_is_stored_with_a_warning(local):
    assert await local.run(serializes, "serializes") == "dict {'rows': [(1, 2)]}"
    assert "Serialized is stored as a plain `dict`" in local.steps("serializes")["serialize"].reason


@flow
async def receives_a_contact():
    return (await graft.signal("contact", returns=Contact)).email.domain


@flow
def takes_a_contact(contact: Contact):
    return domain_of(contact)


def test_a_subclass_that_a_validator_creates_is_kept():
    contact = {"email": "ada@example.com"}
    assert play(receives_a_contact, answers=[Signal("contact", contact)]).result() == "example.com"
    assert play(takes_a_contact, params={"contact": contact}, real=True).result() == "example.com"


@task
def label() -> dict:
    return {"label": LAZY_HTML}


@site.task
def show_alone(value) -> str:
    return show.function(value)


@site.flow
async def translated(html: str):
    return [await show(value) for value in (html, LAZY_HTML, (await label())["label"])]


@site.flow
def translated_dag(html: str):
    return [show(value) for value in (html, LAZY_HTML, label()["label"])]


def test_lazy_text_is_stored_as_text():
    with site.testing():
        assert show_alone.enqueue(LAZY_HTML).result() == f"str {HTML}"
        for function in (translated, translated_dag):
            assert graft.run(function, {"html": LAZY_HTML}) == [f"str {HTML}"] * 3
    with pytest.raises(CodecError):
        Encoder(None).exact(lazy(lambda: [1], list)())


TABLES = [Frozen(a=1), Frozen({1: date(2027, 1, 9)}), [Frozen(a=Frozen(b=float("inf")))]]
PATHS = Frozen(a=Path("a"))


@task
def table(index: int):
    return [*TABLES, PATHS][index]


@task
def show_annotated(plain: Frozen, keyed: Mapping[int, date], paths: Frozen[str, Path]) -> str:
    return repr([plain, keyed, paths])


@site.flow
async def tables(given: Frozen[str, int]):
    values = [given, *TABLES]
    return [repr(given), *[repr(await table(index)) for index in range(3)]], [await show(value) for value in values]


@site.flow
def tables_dag():
    return show_annotated(table(0), table(1), table(3))


@pytest.mark.skipif(Frozen is dict, reason="needs `frozendict`")
def test_a_frozendict_keeps_its_type():
    values = [TABLES[0], *TABLES]
    with site.testing():
        assert show_alone.enqueue(TABLES[1]).result() == show.function(TABLES[1])
        assert graft.run(tables, {"given": TABLES[0]}) == (list(map(repr, values)), list(map(show.function, values)))
        assert graft.run(tables_dag) == repr([*TABLES[:2], PATHS])
