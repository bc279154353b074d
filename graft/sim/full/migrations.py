"""One run of `[sim] migrate` for all processes of a sweep: those of an app's tasks, and those of `--jobs`.

The first process migrates, and saves a *template*: the files that it has written, and a copy of each service's
database. The others import the user's code as usual, and then load the template instead of migrating. Loading it before
the imports would repeat their writes, and only they reveal which function a flow has as its `migrate`.

A copy must be as good as the migration. So a template is stored under a digest of the state that the migration started
from. If the migration is seen to leave something that a copy would lack, each process runs it, and a note says why.
What it leaves in a library, such as an adapter, cannot be seen. So a process whose run without faults fails with a copy
is replaced by one that migrates.
"""

from __future__ import annotations

import gc
import hashlib
import marshal
import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing import parent_process
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Final

from graft.errors import UsageError
from graft.plan.sim_settings import TEMPLATES_VARIABLE
from graft.sim.full.asyncio_loop import virtual_loop
from graft.sim.full.imports import importing
from graft.sim.full.protection import run_unconfined
from graft.sim.full.sandbox import current_sandbox, project_modules
from graft.sim.full.scratch import ScratchView, Stamp, stamp_of
from graft.sim.full.snapshots import SQLITE_SIDECARS, snapshot_files
from graft.sim.in_process.nondeterminism import ModuleState
from graft.sim.services.proxy import current_proxy
from graft.sim.services.servers import replaced_variable

_MANIFEST: Final = "manifest"  # It is written last, and is missing if the migration cannot be copied.
_FILES: Final = "files"
_POSTGRESQL_DRIVERS: Final = ("psycopg", "psycopg2", "asyncpg", "pg8000")

notes: Final[list[str]] = []
"""The reasons why migrations are repeated, until the command has printed them."""

copied: Final[list[str]] = []
"""The migrations of which this process has loaded a copy."""


@contextmanager
def sharing_migrations() -> Iterator[None]:
    """Let this process and those that it starts share their migrations until the block ends."""
    if TEMPLATES_VARIABLE in os.environ:
        yield
        return
    with (
        TemporaryDirectory(prefix="graft-sim-templates-") as directory,
        replaced_variable(TEMPLATES_VARIABLE, directory),
    ):
        yield


def migrate_once(target: str, base: Path, migrate: Callable[[], None]) -> ScratchView | None:
    """Load the template of a migration, or else call `migrate`. Return the view with its files. Raises `UsageError`."""
    with importing(target) as view:
        assert view is not None, "imports are confined"
    if TEMPLATES_VARIABLE not in os.environ:
        migrate()
        return view
    template = Path(os.environ[TEMPLATES_VARIABLE], _digest(target, base, view))
    if (template / _MANIFEST).exists() and not _connection_obstacle(target):
        _load(template, target, view)
        copied.append(target)
    elif template.exists() or parent_process() is not None:  # A worker of `--jobs` cannot write there.
        migrate()
    elif obstacle := _migrate_and_save(template, target, base, view, migrate):
        notes.append(f"each process of this sweep runs `{target}` again, because {obstacle}")
    return view


def _digest(target: str, base: Path, view: ScratchView) -> str:
    """Identify a migration and the databases that the imports have left. Other files, such as logs, always vary."""
    parts = snapshot_files(view, lambda name: False)
    tables = sorted((name, sorted(part.items.items())) for name, part in parts.items() if part.unit == "row")
    proxy = current_proxy()
    services = [] if proxy is None else [(name, database.describe()) for name, database in proxy.databases.items()]
    return hashlib.sha256(repr((target, base.resolve(), tables, services)).encode()).hexdigest()


def _migrate_and_save(template: Path, target: str, base: Path, view: ScratchView, migrate: Callable[[], None]) -> str:
    """Migrate, and save the template. Return the reason if that is impossible, or else ""."""
    variables = ModuleState(library_types=(SimpleNamespace,))
    variables.add({module.__name__: module for module in project_modules(base.resolve())})
    environment = dict(os.environ)
    before = _stamps(view)
    migrate()
    written = [name for name, stamp in _stamps(view).items() if stamp != before.get(name)]
    deleted = [name for name in [*before, *view.changes()[2]] if not os.path.lexists(view.cwd / name)]
    run_unconfined(template.mkdir)

    if names := variables.changed() or sorted({name for name, _ in environment.items() ^ os.environ.items()}):
        return f"it changes the variable `{names[0]}`, which a copy of the database lacks; do that in `lifespan`"
    if log := next((name for name in written if name.endswith(SQLITE_SIDECARS) and _has_data(view.cwd / name)), ""):
        return f"a connection to {log.rpartition('-')[0]} is still open; open it in `setup` or in the tasks"
    if obstacle := _connection_obstacle(target):
        return obstacle
    proxy = current_proxy()
    try:
        copies = {} if proxy is None else {name: database.save_copy() for name, database in proxy.databases.items()}
    except UsageError as error:
        return error.message
    run_unconfined(_copy_files, written, view.cwd, template / _FILES)
    run_unconfined((template / _MANIFEST).write_bytes, marshal.dumps((written, deleted, copies)))
    return ""


def _load(template: Path, target: str, view: ScratchView) -> None:
    written, deleted, copies = marshal.loads((template / _MANIFEST).read_bytes())
    with importing(target):  # The sandbox makes the view's placeholders writable.
        for name in sorted(deleted, reverse=True):
            if (view.cwd / name).is_dir():
                shutil.rmtree(view.cwd / name)
            else:
                (view.cwd / name).unlink(missing_ok=True)
        _copy_files(written, template / _FILES, view.cwd)
    if (proxy := current_proxy()) is not None:
        for name, database in proxy.databases.items():
            database.load_copy(copies[name])
        proxy.traffic.has_imported = True  # The first run then marks this state, as after a migration.


def _stamps(view: ScratchView) -> dict[str, Stamp]:
    return {name: stamp_of((view.cwd / name).stat()) for name in view.changes()[0]}


def _has_data(file: Path) -> bool:
    return file.is_file() and file.stat().st_size > 0


def _copy_files(names: list[str], source: Path, target: Path) -> None:
    for name in names:
        if (source / name).is_dir():
            (target / name).mkdir(parents=True, exist_ok=True)
        else:
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(source / name, target / name)


def _connection_obstacle(target: str) -> str:
    """Describe the connection that keeps PostgreSQL from copying or replacing a database, or return ""."""
    proxy = current_proxy()
    if proxy is None or not proxy.connected_variables("postgresql"):
        return ""
    with importing(target):
        _close_idle_connections()
    gc.collect()
    if variables := proxy.connected_variables("postgresql"):
        return f"a connection to {variables[0]} is still open; open it in `lifespan` or in the tasks"
    return ""


def _close_idle_connections() -> None:
    """Empty the PostgreSQL pools of Django and SQLAlchemy, which connect again when they are next used."""
    if (django := sys.modules.get("django.db")) is not None and sys.modules["django.conf"].settings.configured:
        for connection in django.connections.all(initialized_only=True):
            if hasattr(connection, "close_pool"):
                connection.close()
                connection.close_pool()
    if (pool := sys.modules.get("sqlalchemy.pool")) is None:
        return
    # Only types are inspected, because `isinstance` would evaluate a lazy object.
    for entry in [value for value in gc.get_objects() if issubclass(type(value), pool.ConnectionPoolEntry)]:
        driver = type(entry.driver_connection).__module__.partition(".")[0]
        if entry.in_use or driver not in _POSTGRESQL_DRIVERS:
            continue
        if entry.dbapi_connection is entry.driver_connection:
            entry.close()
        else:  # It adapts an async driver.
            closing = sys.modules["sqlalchemy.util"].greenlet_spawn(entry.close)
            virtual_loop().enter(current_sandbox()).complete(closing)
