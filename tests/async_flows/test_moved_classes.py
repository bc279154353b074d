"""Classes that an upgrade moves or changes while a history refers to them."""

import sys

import pytest

from graft.errors import RunConflict
from tests.async_flows.sites import local, steady_clock  # noqa: F401
from tests.async_flows.test_upgrades import project  # noqa: F401

# ruff: noqa: F811

CLASSES = """
import dataclasses, enum, pydantic

class PaymentError(Exception): pass
class Declined(PaymentError): pass

class Tier(enum.Enum):
    GOLD = 1

@dataclasses.dataclass
class Card:
    tier: Tier

class Receipt(pydantic.BaseModel):
    cents: int

Refused = type("Refusal", (Exception,), {})
Quote = pydantic.create_model("Offer", cents=(int, ...))
"""
TASKS = """
from {module} import *

@task
def fail(kind):
    if kind == "cause":
        raise KeyError from Declined()
    if kind == "field":
        raise KeyError from ValueError(Card(Tier.GOLD))
    if kind == "plugin":
        import sys, types
        sys.modules["shop_plugin"] = plugin = types.ModuleType("shop_plugin")
        exec("class Broken(KeyError): pass", vars(plugin))
        raise plugin.Broken
    raise {{"plain": Declined(), "group": ExceptionGroup("", [Declined()]), "made": Refused()}}[kind]

@task
def make(kind):
    return {{"model": Receipt(cents=1), "enum": Tier.GOLD, "made": Quote(cents=1)}}[kind]

@task
def echo(*values):
    return len(values)

async def caught(kind):
    try:
        await fail(kind)
    except Exception as error:
        return error
"""
CHECKS = {
    "exception": ("isinstance(await caught('plain'), Declined)", "payments.Declined"),
    "cause": ("isinstance((await caught('cause')).__cause__, Declined)", "payments.Declined"),
    "group": ("isinstance((await caught('group')).exceptions[0], Declined)", "payments.Declined"),
    "field of a cause": ("isinstance((await caught('field')).__cause__.args[0], Card)", "payments.Card"),
    "model": ("isinstance(await make('model'), Receipt)", "payments.Receipt"),
    "enum": ("await make('enum') is Tier.GOLD", "payments.Tier"),
    "argument": ("await echo(Receipt(cents=2), Card(Tier.GOLD)) == 2", "payments.Receipt"),
    "result and argument": ("await echo(await make('model'), Receipt(cents=2)) == 2", "payments.Receipt"),
    "signal": ("isinstance(await signal('paid', returns=Receipt), Receipt)", "payments.Receipt"),
}


def body(check):
    return f"is_same = {check}\nawait signal('go')\nreturn is_same"


async def start(site, project, check):
    project.write("payments.py", CLASSES)
    await project.start(site, body(check), rest=TASKS.format(module="payments"))
    if "paid" in check:
        await site.runs.signal("r", "paid", {"cents": 1})
    await site.reach("go")


async def upgrade(site, project, check, module="billing"):
    await project.upgrade(site, body(check), TASKS.format(module=module))


async def result(site):
    await site.runs.signal("r", "go")
    return await site.result()


def move(project):
    (project.directory / "payments.py").unlink()
    project.write("billing.py", CLASSES)


@pytest.mark.matrix
@pytest.mark.parametrize("kind", CHECKS)
async def test_a_moved_class_is_refused_until_its_old_name_is_an_alias(local, project, kind):
    check, name = CHECKS[kind]
    await start(local, project, check)
    move(project)
    with pytest.raises(RunConflict, match=name) as refusal:
        await upgrade(local, project, check)
    assert "importable under its old name" in f"{refusal.value} {refusal.value.hint}"
    project.write("payments.py", "from billing import *")
    await upgrade(local, project, check)
    assert await result(local) is True


@pytest.mark.parametrize("has_alias", [False, True])
async def test_a_class_that_is_made_at_run_time_is_found_in_its_new_module(local, project, has_alias):
    check = "isinstance(await caught('made'), Refused) and isinstance(await make('made'), Quote)"
    await start(local, project, check)
    move(project)
    if has_alias:
        project.write("payments.py", "from billing import *")
    await upgrade(local, project, check)
    assert await result(local) is True


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("Declined(PaymentError)", "Declined(Exception)", "no longer derives from `payments.PaymentError`"),
        ("PaymentError(Exception)", "PaymentError(KeyError)", "now derives from `KeyError`"),
        ("class Declined(PaymentError): pass", "class Declined: pass", "payments.Declined"),
    ],
)
async def test_an_exception_whose_bases_have_changed_is_refused(local, project, old, new, message):
    check = "isinstance(await caught('plain'), PaymentError)"
    await start(local, project, check)
    project.write("payments.py", CLASSES.replace(old, new))
    with pytest.raises(RunConflict, match=message):
        await upgrade(local, project, check, "payments")


async def test_an_exception_that_the_flow_could_never_import_replays(local, project):
    await start(local, project, "isinstance(await caught('plugin'), KeyError)")
    del sys.modules["shop_plugin"]
    await local.crash()
    assert await result(local) is True
