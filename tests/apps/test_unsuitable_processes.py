"""An app says so if its process, its disk or its database pool does not suit it."""

import asyncio
import select
import subprocess
import sys
import threading

import pytest

import graft
from graft.errors import UsageError
from graft.platform import mounts
from tests.support.waiting import until_sync

started = threading.Event()


@graft.task
async def export() -> None:
    started.set()
    await asyncio.Event().wait()


async def report() -> None:
    await export()


def test_entering_under_gevent_points_to_a_separate_worker(app, monkeypatch):
    app.flow(report)
    for name in ("epoll", "kqueue"):  # This is what `gevent.monkey.patch_all` does to them.
        monkeypatch.delattr(select, name, raising=False)
    with pytest.raises(UsageError, match=r"(?s)gevent.*graft worker"), app:
        pass
    assert not app._presence.is_entered


@pytest.mark.slow
def test_entering_warns_about_a_network_file_system(app, tmp_path, monkeypatch, caplog):
    app.flow(report)
    monkeypatch.setitem(mounts.NETWORK, mounts.file_system_type(tmp_path), "NFS")
    with app:
        assert caplog.text.count("is on a network file system (NFS)") == 1


@pytest.mark.release
@pytest.mark.slow
def test_a_step_that_outlasts_the_drain_is_logged(app, caplog):
    flow = app.flow(report)
    app.drain_seconds = 0.01
    with app:
        run = graft.start(flow, id="long")
        until_sync(started.is_set)
    run.cancel()
    assert "export in run long did not finish within the drain of 0.01 s" in caplog.text


POOLS = """
import graft.django
from django.conf import settings

pools = {"default": True, "few": {"min_size": 8}, "enough": {"min_size": 2, "max_size": 32}, "none": False}
engine = "django.db.backends.postgresql"
settings.configure(DATABASES={name: {"ENGINE": engine, "OPTIONS": {"pool": pool}} for name, pool in pools.items()})
app = graft.django.App("shop")

@app.flow
async def batch() -> None: ...

with app.testing():
    pass
"""


@pytest.mark.slow
@pytest.mark.release
def test_entering_warns_about_a_django_pool_that_steps_can_exhaust(tmp_path):
    (tmp_path / "pools.py").write_text(POOLS)
    process = subprocess.run([sys.executable, "pools.py"], cwd=tmp_path, capture_output=True, text=True, check=True)
    default, few = process.stderr.splitlines()
    assert "database 'default' has 4 connections, but the app shop runs up to 32 steps" in default
    assert "database 'few' has 8 connections" in few
