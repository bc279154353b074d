"""Wagtail's own project template runs its tasks on `graft.django.Backend`, given only settings and an app."""

import json
import os
from importlib.util import find_spec

import pytest

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(
        not find_spec("wagtail") and os.environ.get("GRAFT_TEST_SERVERS") != "required",
        reason="needs the dependency group `release`",
    ),
]

MIGRATION_SECONDS = 900  # Wagtail's migrations take minutes on a busy machine.

SETTINGS = """
    from cms.settings.dev import *

    INSTALLED_APPS += ["graft.django"]
    DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 600}
    TASKS = {"default": {"BACKEND": "graft.django.Backend", "OPTIONS": {"app": "cms.jobs.app"}}}
"""
SET_UP = """
    import os, django, graft
    django.setup()
    from django.core.files.base import ContentFile
    from django.core.management import call_command
    from django.db import connection, transaction
    from wagtail.documents.models import Document
    from wagtail.models import Page, ReferenceIndex
    from cms.jobs import app

    def effects():
        return [
            len(Page.objects.search("marmalade")) == 1,
            ReferenceIndex.get_references_for_object(Document.objects.get()).exists(),
            not os.path.exists("media/documents/old.txt"),
        ]
"""
EDIT = """
    from wagtail.models import Collection
    from home.models import HomePage

    call_command("migrate", verbosity=0)
    # `bulk_create` sends no signal, so no task looks for this document after it is deleted.
    (old,) = Document.objects.bulk_create([Document(title="Old", file=ContentFile(b"old", "old.txt"))])
    with transaction.atomic():
        HomePage.objects.get().add_child(instance=HomePage(title="Marmalade"))
        recipes = Collection.get_first_root_node().add_child(name="Recipes")
        Document.objects.create(title="New", file=ContentFile(b"new", "new.txt"), collection=recipes)
        old.delete()
    assert not any(effects()), effects()
"""


def test_wagtail_updates_its_indexes_and_deletes_files_on_a_worker(project):
    project.python("import sys, wagtail.bin.wagtail as cli; sys.argv = ['wagtail', 'start', 'cms', '.']; cli.main()")
    project.write("conf.py", SETTINGS)
    project.write("cms/jobs.py", "import graft.django\napp = graft.django.App('cms', outbox=True)")
    project.python(SET_UP + EDIT, timeout=MIGRATION_SECONDS, DJANGO_SETTINGS_MODULE="conf")

    project.worker("cms.jobs:app", DJANGO_SETTINGS_MODULE="conf")
    project.python(SET_UP + "    app.relay_outbox(connection)", DJANGO_SETTINGS_MODULE="conf")
    runs = [json.loads(line)["run"] for line in project.graft("runs", "--json")[1].splitlines()]
    check = f"""
    from django_tasks import default_task_backend

    for id in {runs!r}:
        graft.get_run(id).result()
        assert default_task_backend.get_result(id).status == "SUCCESSFUL"
    assert all(effects()), effects()
    """
    project.python(SET_UP + check, DJANGO_SETTINGS_MODULE="conf")
