"""The Django example: its own tests, and its jobs in Gunicorn."""

import json
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.apps.harness import Project
from tests.support.forking import forked
from tests.support.postgresql import postgresql as postgresql
from tests.support.terminals import environment
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

EXAMPLE = Path(__file__).parents[2] / "examples/newsletter"


@pytest.fixture
def project(tmp_path):
    shutil.copytree(EXAMPLE, tmp_path, ignore=shutil.ignore_patterns("db.sqlite3", ".graft"), dirs_exist_ok=True)
    project = Project(tmp_path)
    yield project
    project.close()


def manage(project, *args):
    return project.python(f"import runpy, sys; sys.argv[1:] = {args!r}; runpy.run_path('manage.py', None, '__main__')")


@contextmanager
def gunicorn(project):
    """Serve the project, with its output in `log`, and yield a function that posts a form."""
    with socket.create_server(("127.0.0.1", 0)) as listener, (project.directory / "log").open("a") as log:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        server = subprocess.Popen(
            [sys.executable, "-m", "gunicorn", f"--bind=fd://{listener.fileno()}", "--timeout=600"],
            cwd=project.directory,
            env=environment(HOME=str(project.directory)),
            pass_fds=[listener.fileno()],
            stdout=log,
            stderr=log,
        )

    def post(path, form):
        with build_opener(ProxyHandler({})).open(url + path, form.encode(), DEFAULT_TIMEOUT_SECONDS) as response:
            return json.load(response)

    with server:
        try:
            yield post
        finally:
            server.send_signal(signal.SIGTERM)
    assert server.returncode == 0


@pytest.mark.slow
def test_its_own_tests_pass(project):
    assert "Ran 5 tests" in manage(project, "test").stderr


POSTGRESQL_SETTINGS = """
from mysite.settings import *
server = {{"NAME": "postgres", "USER": "graft", "HOST": {host!r}}}
DATABASES = {{"default": {{"ENGINE": "django.db.backends.postgresql", **server}}}}
"""
PLAYED_TEST = """
from django.test import TestCase
from graft.testing import play
from news import flows, models

class Played(TestCase):
    def test_issue(self):
        models.Subscriber.objects.create(email="ada@example.com")
        issue = models.Issue.objects.create(subject="News")
        play(flows.send_issue, params={"issue_id": issue.pk}, real=True).result()
        issue.refresh_from_db()
        assert issue.delivered == 1
"""


@pytest.mark.release
def test_played_tasks_use_the_test_database_although_the_real_url_is_set(project, tmp_path, postgresql, monkeypatch):
    monkeypatch.setenv("DATABASE_URL", f"postgresql://graft@/postgres?host={postgresql}")
    (tmp_path / "pyproject.toml").write_text('tool.graft.sim.services.DATABASE_URL = "postgresql"')
    (tmp_path / "on_postgresql.py").write_text(POSTGRESQL_SETTINGS.format(host=str(postgresql)))
    (tmp_path / "played.py").write_text(PLAYED_TEST)
    assert "Ran 1 test" in manage(project, "test", "--settings=on_postgresql", "played").stderr


@pytest.mark.release
def test_jobs_run_in_gunicorn_and_survive_a_restart(project):
    manage(project, "migrate")
    manage(project, "makemigrations", "--check")
    with gunicorn(project) as post:
        ada = post("/subscribers", "email=ada@example.com")
        until_sync(lambda: "Subject: Welcome" in project.read("log"))
    with gunicorn(project) as post:
        bob = post("/subscribers", "email=bob@example.com")
        issue = post("/issues", "subject=Hello")
        until_sync(lambda: project.read("log").count("Subject: ") == 4)
        done = project.python(f"import graft; print(graft.get_run({issue['run']!r}).result())")
        assert done.stdout == "2\n"
        for subscriber in (ada, bob):
            assert "delayed" in project.graft("show", subscriber["tips"])[1]
        assert "delete_inactive" in project.graft("schedule", "ls")[1]
    log = project.read("log")
    assert log.count("Subject: Welcome") == 2
    assert log.count("Subject: Hello") == 2
    assert "Traceback" not in log


@pytest.mark.release
def test_its_jobs_are_simulated_with_its_own_settings(project, tmp_path):
    command = [sys.executable, "-m", "graft", "sim", "news.flows:app", "--real", "--seeds=2", "--jobs=1"]
    variables = environment(DJANGO_SETTINGS_MODULE="mysite.settings")
    done = subprocess.run(forked(command), cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "3 of 3 tasks ran for real" in done.stdout
    assert not (tmp_path / "db.sqlite3").exists()
