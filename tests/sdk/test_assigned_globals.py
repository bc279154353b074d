"""A run is refused if a task would not see a global that the calling program has assigned."""

import subprocess
import sys
from textwrap import dedent

import pytest

from tests.support.forking import forked
from tests.support.terminals import environment

pytestmark = pytest.mark.slow

MODULES = {
    "settings": """
        import os, time
        DRY_RUN = os.environ.get("DRY_RUN") == "1"
        REGION = "north"
        IMPORTED_AT = time.time_ns()
        is_open = False
    """,
    "production": "import settings\nsettings.REGION = 'south'",
    "cleanup": """
        import production, settings
        from graft import flow, task

        def is_dry():
            settings.is_open = settings.is_open or True
            return settings.DRY_RUN

        @task
        def purge() -> str:
            return f"{is_dry()} {settings.REGION} {settings.IMPORTED_AT > 0}"

        @flow
        async def awaited() -> str:
            return await purge()

        @flow
        def planned():
            return purge()
    """,
    "main": """
        import cleanup, graft, settings

        def attempt(flow, **options):
            try:
                print(graft.run(flow, **options))
            except graft.errors.UsageError as error:
                print(error.message.split("`")[1:4:2])

        cleanup.is_dry()
        attempt(cleanup.awaited, id="first")
        settings.DRY_RUN = True
        attempt(cleanup.awaited, id="first")
        attempt(cleanup.awaited, id="second")
        attempt(cleanup.planned)
    """,
}

CONFIGURED = {
    "settings": "import time\nBATCH = 10\nREGION = 'north'\nDRY_RUN = False\nIMPORTED_AT = time.time_ns()",
    "boot": """
        import settings

        def configure(**options):
            for name, value in options.items():
                setattr(settings, name, value)

        def choose_region():
            import settings
            settings.REGION = "south"
    """,
    "jobs": """
        import boot, settings
        from graft import flow, task

        @task
        def batch():
            boot.configure(BATCH=50)
            return settings.BATCH

        @task
        def region():
            boot.choose_region()
            return settings.REGION

        @task
        def has_started():
            return settings.IMPORTED_AT > 0

        @task
        def purge():
            return settings.DRY_RUN

        @flow
        async def configured():
            return [await batch(), await region(), await has_started()]

        @flow
        async def unconfigured():
            return await purge()
    """,
    "main": """
        import boot, graft, jobs

        boot.configure(BATCH=50, DRY_RUN=True)
        boot.choose_region()
        print(jobs.configured())
        try:
            jobs.unconfigured()
        except graft.errors.UsageError as error:
            print(error.message.split("`")[1])
    """,
}


def run_program(directory, modules):
    for name, source in modules.items():
        (directory / f"{name}.py").write_text(dedent(source))
    command = forked([sys.executable, "main.py"])
    return subprocess.run(command, cwd=directory, env=environment(), capture_output=True, text=True)


def test_only_a_new_run_is_refused_and_only_for_a_value_that_an_import_does_not_give(tmp_path):
    done = run_program(tmp_path, MODULES)
    assert done.stdout.splitlines() == 2 * ["False south True"] + 2 * ["['settings.DRY_RUN', 'purge']"], done.stderr


@pytest.mark.release
def test_a_task_may_configure_itself_and_read_a_value_of_its_own_process(tmp_path):
    done = run_program(tmp_path, CONFIGURED)
    assert done.stdout.splitlines() == ["[50, 'south', True]", "settings.DRY_RUN"], done.stderr
