"""A process that only calls an app imports none of the code that runs it."""

import subprocess
import sys
from textwrap import dedent

import pytest

from tests.chaos.fleet import free_port
from tests.support.terminals import Program, environment

pytestmark = pytest.mark.slow

FORBIDDEN = {"dispatch", "engine", "executors", "member", "raft", "service", "sim", "worker"}

SHOP = """
    import graft
    import graft.database

    app = graft.App("shop", release="one")

    @app.task
    def halve(number: int) -> float:
        return 1 / number / 2

    @app.flow
    async def order(number: int) -> float:
        return await halve(number)
"""
CALLS = """
    import asyncio, pytest, graft

    assert halve.enqueue(1).result() == 0.5
    failing = halve.enqueue(0)
    with pytest.raises(graft.RunFailed, match="ZeroDivisionError"):
        failing.result()
    failing.retry()
    assert graft.run(order, {"number": 1}) == 0.5

    delayed = halve.using(delay="1h").enqueue(1)
    graft.get_run(delayed.id).cancel()
    with pytest.raises(graft.RunCancelled):
        delayed.result()

    async def handle_request():
        run = await halve.aenqueue(1)
        return await run.result(), await graft.arun(order, {"number": 1})

    assert asyncio.run(handle_request()) == (0.5, 0.5)
"""
DJANGO_CALLS = """
    import django, graft.django
    from django.conf import settings
    from django.db import transaction

    settings.configure(
        INSTALLED_APPS=["graft.django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        TASKS={"default": {"BACKEND": "graft.django.Backend", "OPTIONS": {"app": "caller.app"}}},
    )
    app = graft.django.App("site", release="one")

    @app.task
    def echo(text):
        return text

    django.setup()
    from django_tasks import task

    @task
    def portable():
        pass

    def main():
        with transaction.atomic():
            run = echo.using(delay="1h").enqueue("hello")
        run.cancel()
        result = portable.enqueue()
        assert portable.get_result(result.id).errors == []
"""


def packages_imported_by(statement, directory, variables):
    """Return the names of the packages of Graft that a new interpreter has imported after a statement."""
    program = f"import sys; {statement}; print(*sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=directory, env=environment(**variables), capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return {name.split(".")[1] for name in done.stdout.split() if name.startswith("graft.")}


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    """A directory with the app, and the variables that reach its server by address and by data directory."""
    directory = tmp_path_factory.mktemp("callers")
    (directory / "shop.py").write_text(dedent(SHOP))
    data = str(directory / "data")
    address = f"127.0.0.1:{free_port()}"
    options = ["--data", data, "--name", "a", "--founder", "a", "--plaintext", "--listen", address]
    with Program("serve", *options, cwd=directory) as server:
        server.see("became leader")
        with Program("worker", "shop:app", "--server", address, cwd=directory):
            yield directory, {"server": {"GRAFT_SERVER": address}, "directory": {"GRAFT_DATA": data}}


@pytest.mark.parametrize("location", ["server", "directory"])
def test_blocking_and_async_calls_import_no_server_or_worker_code(deployment, location):
    directory, locations = deployment
    (directory / "calls.py").write_text("from shop import halve, order\n" + dedent(CALLS))
    assert not packages_imported_by("import calls", directory, locations[location]) & FORBIDDEN


@pytest.mark.release
def test_django_calls_import_no_server_or_worker_code(deployment):
    pytest.importorskip("django_tasks")
    directory, locations = deployment
    (directory / "caller.py").write_text(dedent(DJANGO_CALLS))
    assert not packages_imported_by("import caller; caller.main()", directory, locations["server"]) & FORBIDDEN


@pytest.mark.release
def test_declaring_an_app_imports_no_event_loop_or_protocol(tmp_path):
    (tmp_path / "shop.py").write_text(dedent(SHOP))
    check = "assert not (found := {'asyncio', 'google.protobuf', 'grpclib', 'trio', 'xml'} & sys.modules.keys()), found"
    assert not packages_imported_by(f"import shop; {check}", tmp_path, {}) & FORBIDDEN


needs_lazy_imports = pytest.mark.skipif(sys.version_info < (3, 15), reason="Python 3.14 has no lazy imports")


@needs_lazy_imports
def test_declaring_an_app_defers_the_compiler_and_the_records(tmp_path):
    """The ratchet runs on Python 3.14, so it does not notice an import that is missing from `__lazy_modules__`."""
    (tmp_path / "shop.py").write_text(dedent(SHOP).replace("import graft.database", ""))
    statement = "before = set(sys.modules); import shop; new = sys.modules.keys() - before"
    check = "assert len(new) <= 200 and not new & {'msgspec', 'graft.plan.records'}, sorted(new)"
    packages_imported_by(f"{statement}; {check}", tmp_path, {})


@needs_lazy_imports
@pytest.mark.release
def test_cached_task_sees_its_inputs_when_all_imports_are_lazy(tmp_path):
    flow = """
        import graft, helper

        @graft.task(cache="1d")
        def read() -> int:
            return int(open("number").read()) + helper.ONE

        @graft.flow
        async def main() -> int:
            return await read()
    """
    (tmp_path / "flow.py").write_text(dedent(flow))
    (tmp_path / "helper.py").write_text("ONE = 1")
    command = [sys.executable, "-X", "lazy_imports=all", "-m", "graft", "run", "flow.py"]
    for number in (1, 20):
        (tmp_path / "number").write_text(str(number))
        done = subprocess.run(command, cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=120)
        assert done.stdout.strip() == f'{{"result": {number + 1}}}', done.stderr
