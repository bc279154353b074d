"""Releases of an app on an in-process cluster, without workers. The probe names the release, and a crash changes it."""

import pytest

from graft.engine.driver import activations
from graft.plan.apps import AppRelease
from graft.worker.python.flow_coroutine import FlowCoroutine
from tests.async_flows.sites import probe


@pytest.fixture
def releases(monkeypatch):
    """Have members and workers take every run for one of the release that the probe names."""
    monkeypatch.setattr(FlowCoroutine, "release", property(lambda _: release(), lambda *_: None), raising=False)
    monkeypatch.setattr(activations, "split_app_base", lambda _: AppRelease("shop", release()))


def release():
    return probe.values.get("release", "v1")
