"""An app shows only its public members."""

import pytest

import graft

PUBLIC = """
    aadvance acancel advance aenqueued around_step aruns asettle cancel directory drain_seconds enqueued flow flows
    location max_steps name on_start outbox queues relay_outbox release runs settle task testing
    candidate aschedule aschedules aunschedule schedule schedules unschedule
"""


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
