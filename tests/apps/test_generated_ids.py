"""Each way to start a task records whether Graft has generated the run's id, which early removal relies on."""

import json

import pytest
import trio

from graft.member.embedded.engine import open_embedded
from graft.sdk.outbox.tokens import has_generated_id, new_token
from tests.apps.harness import kill_owner

JOBS = """
    import sqlite3
    import graft

    app = graft.App("mail", outbox=lambda: sqlite3.connect("mail.db"))

    @app.task
    def send(how: str) -> None: ...
"""
LIBRARY = """
    from jobs import app, send

    with app:
        pass
    db = app.outbox()
    app.relay_outbox(db)
    for prefix, options in (("", {}), ("outbox ", {"connection": db})):
        send.using(**options).enqueue(prefix + "plain")
        send.using(alias=f"a{len(prefix)}", **options).enqueue(prefix + "alias")
        send.using(coalesce=f"c{len(prefix)}", **options).enqueue(prefix + "coalesce")
        send.using(id=f"send-{len(prefix)}ngjv3c1ka0f3a9c41d", **options).enqueue(prefix + "chosen")
    db.commit()
    app.relay_outbox(db)
    db.commit()
"""
DJANGO = """
    import django
    from django.conf import settings

    settings.configure(
        INSTALLED_APPS=["graft.django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "main.db"}},
        TASKS={"default": {"BACKEND": "graft.django.Backend", "OPTIONS": {"app": "site_jobs.app"}}},
    )
    django.setup()

    from django.core.management import call_command
    from django.db import connection, transaction
    from site_jobs import app, note, send

    call_command("migrate", verbosity=0)
    note.enqueue("backend")
    with transaction.atomic():
        note.enqueue("backend in a transaction")
        send.enqueue("plain")
        send.using(id="mine").enqueue("chosen")
    if app.outbox_database:
        app.relay_outbox(connection)
"""
SITE_JOBS = """
    import os
    import graft.django
    from django_tasks import task

    app = graft.django.App("site", outbox=os.environ["OUTBOX"] == "True")

    @app.task
    def send(how: str) -> None: ...

    @task
    def note(how): ...
"""


def recorded_facts(project):
    """Return the params of each run, and whether its id counts as generated."""

    async def read():
        async with open_embedded(project.data) as engine:
            view = engine.host.view
            return [(json.loads(view.params(run.no, 0)), run.has_generated_id) for run in view.runs()]

    kill_owner(project.data)
    return trio.run(read)


@pytest.mark.slow
def test_the_library_the_outbox_and_the_command_line(project):
    project.write("jobs.py", JOBS)
    project.python(LIBRARY)
    for arguments in (["--how", "command"], ["--how", "chosen", "--id", "mine"]):
        code, _, errors = project.graft("run", "send", "--detach", *arguments)
        assert code == 0, errors
    facts = recorded_facts(project)
    assert len(facts) == 10
    assert all(is_generated != params["how"].endswith("chosen") for params, is_generated in facts), facts


@pytest.mark.slow
@pytest.mark.parametrize("has_outbox", [False, True])
def test_django(project, has_outbox):
    project.write("site_jobs.py", SITE_JOBS)
    project.python(DJANGO, OUTBOX=str(has_outbox))
    facts = recorded_facts(project)
    assert len(facts) == 4
    assert all(is_generated != (params.get("how") == "chosen") for params, is_generated in facts), facts


def test_the_id_of_an_older_row_or_an_edited_one_counts_as_chosen():
    token = new_token("send-1", is_id_chosen=False)
    assert has_generated_id(token, "send-1")
    assert not has_generated_id(token, "edited")
    assert not has_generated_id("0123456789abcdef" * 2, "send-1")
