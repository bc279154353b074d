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


def test_only_a_new_run_is_refused_and_only_for_a_value_that_an_import_does_not_give(tmp_path):
    for name, source in MODULES.items():
        (tmp_path / f"{name}.py").write_text(dedent(source))
    command = forked([sys.executable, "main.py"])
    done = subprocess.run(command, cwd=tmp_path, env=environment(), capture_output=True, text=True)
    assert done.stdout.splitlines() == 2 * ["False south True"] + 2 * ["['settings.DRY_RUN', 'purge']"], done.stderr
