"""The common path of `graft.django.App`, for the quick tier. `test_django_tasks.py` has the details."""

PROGRAM = """
    import django, graft, graft.django
    from django.conf import settings
    from django.db import transaction

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}})
    django.setup()
    from jobs import app, echo

    with app.testing() as test:
        with transaction.atomic():
            echo.using(id="rolled-back").enqueue(1)
            transaction.set_rollback(True)
        with transaction.atomic():
            echo.using(id="committed").enqueue(2)
        test.settle()
        print([run.run_id for run in test.runs()], graft.get_run("committed").result())
"""
JOBS = """
    import graft.django

    app = graft.django.App("site")

    @app.task
    def echo(value):
        return value
"""


def test_an_enqueue_follows_its_transaction(project):
    project.write("jobs.py", JOBS)
    assert project.python(PROGRAM).stdout == "['committed'] 2\n"
