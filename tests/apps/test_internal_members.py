"""An app shows only its public members, and the internal ones that were released keep working."""

from abc import ABC
from unittest import mock

import pytest

import graft

PUBLIC = """
    aadvance acancel advance aenqueued around_step aruns asettle cancel directory drain_seconds enqueued flow flows
    location max_steps name on_start outbox queues relay_outbox release runs settle task testing
"""


def double(number: int) -> int:
    return 2 * number


@pytest.fixture(params=["generic", "django"])
def app_class(request, monkeypatch):
    if request.param == "generic":
        return graft.App
    pytest.importorskip("django")
    from graft.django import App

    monkeypatch.setattr("graft.django.app.declare_outbox", lambda alias: None)  # It registers a global check.
    return App


def test_dir_shows_only_the_public_members(app_class):
    app = app_class("shop")
    expected = set(PUBLIC.split())
    if app_class is not graft.App:
        expected.add("outbox_database")
    assert {name for name in dir(app) if not name.startswith("_")} == expected


def test_a_subclass_can_have_its_own_metaclass():
    class Singleton(type):
        pass

    class ProjectApp(graft.App, metaclass=Singleton):
        pass

    assert ProjectApp("shop").name == "shop"


def test_released_members_can_be_called_and_assigned():
    app = graft.App("shop", release="r1")
    app.task(double)
    assert app.guest(None).release == app.offer().release == graft.App.offer(app).release == "r1"
    assert app.relay(app.location) is None
    app.start_hooks = hooks = []
    app.on_start(dict)
    assert hooks == [dict]


def test_a_subclass_can_override_a_released_member():
    seen = []

    class Auditing:
        async def start_enqueued(self, waiter, flow, params, options):
            seen.append(params)
            return await super().start_enqueued(waiter, flow, params, options)

    class FrameworkApp(Auditing, graft.App, ABC):
        pass

    class ProjectApp(FrameworkApp):
        async def start_enqueued(self, waiter, flow, params, options):
            return await super().start_enqueued(waiter, flow, {"number": params["number"] + 1}, options)

    app = ProjectApp("shop")
    task = app.task(double)
    with app.testing(record=True):
        task.enqueue(1)
        assert [call.params for call in app.enqueued()] == seen == [{"number": 2}]


@pytest.mark.parametrize("on_class", [False, True])
def test_a_released_member_of_an_app_can_be_mocked(on_class):
    app = graft.App("shop")
    task = app.task(double)
    target = graft.App if on_class else app
    with app.testing(record=True):
        with mock.patch.object(target, "start_enqueued", side_effect=KeyError), pytest.raises(KeyError):
            task.enqueue(1)
        task.enqueue(2)
        assert [call.params for call in app.enqueued()] == [{"number": 2}]
