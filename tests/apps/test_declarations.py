"""Declaring an app, and using its flows without it."""

import importlib
import sys
from datetime import timedelta

import pytest

import graft
from graft.apps.loading import load_app
from graft.errors import InvalidFlow, UsageError
from graft.testing import play

SHOP = """
import graft

app = graft.App("shop")

@graft.task
def double(n: int) -> int:
    return 2 * n

@app.flow
async def order(n: int = 1) -> int:
    return await double(n)

@app.flow(timeout="1h")
def report(n: int = 1):
    return double(n)
"""


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({"name": "my shop"}, "not a valid name for an app"),
        ({"release": ""}, "not a valid name for a release"),
        ({"max_steps": 0}, "`max_steps` must be a positive integer"),
        ({"drain": -1}, "`drain` must be"),
        ({"drain": "soon"}, "`drain`: expected"),
    ],
)
def test_invalid_arguments_are_refused(arguments, problem):
    with pytest.raises(UsageError, match=problem):
        graft.App(**{"name": "shop"} | arguments)


@pytest.mark.parametrize("drain", [90, "1m 30s", timedelta(seconds=90)])
def test_drain_is_a_duration(drain):
    assert graft.App("shop", drain=drain).drain_seconds == 90


def test_the_location_is_read_when_it_is_used(monkeypatch, tmp_path):
    app = graft.App("shop")
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path))
    monkeypatch.setenv("GRAFT_NAMESPACE", "team")
    assert (app.location.data, app.location.namespace) == (str(tmp_path), "team")
    monkeypatch.setenv("GRAFT_SERVER", "127.0.0.1:1")
    assert app.location.servers == ("127.0.0.1:1",)
    assert graft.App("shop", data=tmp_path).location.servers == ()


def test_two_flows_cannot_share_a_name():
    app = graft.App("shop")

    @app.flow
    async def order(): ...

    with pytest.raises(UsageError, match=r"already has a flow `order`, at .*test_declarations.py:\d+"):

        @app.flow(name="order")
        async def other(): ...

    with pytest.raises(UsageError, match="instead of `@flow`"):
        app.flow(order)


def test_entering_reports_an_empty_app_and_an_invalid_flow(tmp_path):
    app = graft.App("shop", data=tmp_path / "data")
    with pytest.raises(UsageError, match="has no flows"), app:
        pass

    @app.flow(timeout="soon")
    async def order(): ...

    with pytest.raises(InvalidFlow, match=r'@app.flow\(timeout="soon"\)'), app:
        pass
    assert not (tmp_path / "data").exists()


@pytest.fixture
def import_app(monkeypatch):
    def import_from(directory):
        with monkeypatch.context() as patch:
            patch.chdir(directory)
            patch.setattr(sys, "path", list(sys.path))
            importlib.invalidate_caches()
            sys.modules.pop("declared_shop", None)
            return load_app("declared_shop:app")

    yield import_from
    sys.modules.pop("declared_shop", None)


def test_the_default_release_depends_only_on_the_imported_source(project, import_app):
    for directory in ("here", "there"):
        project.write(f"{directory}/declared_shop.py", SHOP)
    here = import_app(project.directory / "here")
    project.write("here/declared_shop.py", SHOP.replace("2 * n", "n + n"))
    assert here.release == import_app(project.directory / "there").release
    assert here.release != import_app(project.directory / "here").release


def test_play_needs_no_app(project, import_app):
    project.write("declared_shop.py", SHOP)
    app = import_app(project.directory)
    assert play(app.flows["order"], params={"n": 4}, real=True).result() == 8
    assert play(app.flows["report"], mock={"double": {"returns": 5}}).outputs == {"result": 5}
    assert not project.data.exists()


@pytest.mark.parametrize("command", [("check",), ("graph",), ("sim", "--seeds", "2")], ids=lambda words: words[0])
@pytest.mark.release
def test_the_commands_for_authors_need_no_app(project, command):
    project.write("shop.py", SHOP)
    code, _, err = project.graft(command[0], "shop.py:order", *command[1:])
    assert code == 0, err


def test_an_app_s_flow_cannot_be_deployed(project):
    project.write("shop.py", SHOP)
    code, _, err = project.graft("deploy", "shop:order")
    assert code == 2
    assert "belongs to the app shop" in err
    assert "graft worker" in err


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["shop"], "not of the form MODULE:ATTRIBUTE"),
        (["shp:app"], "there is no module shp"),
        (["shop:ap"], "did you mean `app`?"),
        (["shop.py:order"], "is not a `graft.App`"),
        (["broken:app"], "could not import broken: KeyError: 'TOKEN'"),
        (["shop:app", "--lifespan", "shop:app.name"], "not of the form"),
        (["shop:app", "--lifespan", "shop:__name__"], "is not a context manager"),
    ],
)
def test_graft_worker_explains_a_bad_target(project, arguments, problem):
    project.write("shop.py", SHOP)
    project.write("broken.py", "{}['TOKEN']")
    code, _, err = project.graft("worker", *arguments)
    assert code == 2
    assert problem in err
    assert "Traceback" not in err


def test_a_django_test_starts_no_real_run(project):
    project.write("shop.py", SHOP + "\n@graft.flow\nasync def plain(): ...\n@app.task\ndef purge(): ...\n")
    done = project.python(
        """
        import django, graft, shop
        from django.conf import settings
        from django.test.utils import setup_databases, setup_test_environment

        settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "real.db"}})
        django.setup()
        setup_test_environment()
        setup_databases(0, False)
        for start in shop.plain, shop.purge.enqueue, lambda: shop.purge.enqueue_many([shop.purge.prepare()]):
            try:
                start()
            except graft.errors.UsageError as error:
                print(error.message, error.hint)
        """
    )
    plain, *enqueued = done.stdout.splitlines()
    assert "test database is active" in plain
    assert "`data=`" in plain
    assert ["start it inside `with app.testing():`" in line for line in enqueued] == [True, True]
