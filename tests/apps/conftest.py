import os
import secrets

import pytest

import graft
from tests.apps.harness import Project, release_directory


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call():
    """Hide the variable that names the current test, since any change starts another engine process."""
    os.environ.pop("PYTEST_CURRENT_TEST", None)


@pytest.fixture(scope="module")
def shared_data(tmp_path_factory):
    """A data directory whose daemon and engine process serve all tests of a module. Their run ids must differ."""
    data = tmp_path_factory.mktemp("apps") / "data"
    yield data
    release_directory(data)


@pytest.fixture
def app(shared_data):
    """An app without flows. It is a new release of the same app in each test, so it becomes current when entered."""
    return graft.App("shop", data=shared_data, release=secrets.token_hex(4), drain=600)


@pytest.fixture
def project(tmp_path):
    project = Project(tmp_path)
    yield project
    project.close()


@pytest.fixture
def without_reclaims(monkeypatch):
    """Make every attempt end with its stream, as that of a flow's function does."""
    monkeypatch.setattr("graft.engine.steps._custody", lambda *_: None)


@pytest.fixture(params=["app.task", "django_tasks", "django.tasks"])
def interface(request, monkeypatch):
    """Each way to declare a background task."""
    from tests.apps.interfaces import open_interface

    with open_interface(request.param, monkeypatch) as opened:
        yield opened
