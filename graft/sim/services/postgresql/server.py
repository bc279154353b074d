"""The PostgreSQL server of a simulation: a private one, or the test server that `GRAFT_SIM_POSTGRESQL` names.

On a test server, a simulation creates databases whose names start with its random name, and drops them at its end. It
keeps a session open under that name. A database of such a name without such a session was left by a killed simulation,
and the next one drops it.

The sweep of a whole app *lends* one server to the simulations of its tasks, so that they can copy a migrated database.
Each of them treats it like a test server.
"""

from __future__ import annotations

import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from graft.errors import UsageError
from graft.sim.services.postgresql.connections import CONNECT_SECONDS, Server, explained, import_psycopg, quote
from graft.sim.services.private_servers import is_public, private_directory, running_server
from graft.sim.services.servers import replaced_variable

TEST_SERVER: Final = "GRAFT_SIM_POSTGRESQL"
_LENT_SERVER: Final = "_GRAFT_SIM_LENT_POSTGRESQL"
MIN_VERSION: Final = 13  # for DROP DATABASE … WITH (FORCE)
DEBIAN_VERSIONS: Final = Path("/usr/lib/postgresql")
PORT: Final = 5432  # only a part of the name of a private server's socket
USER: Final = "postgres"
URL_HINT: Final = "expected a URL such as postgresql://USER:PASSWORD@localhost:5432/postgres"

REDIRECTING_VARIABLES: Final = (
    "PGHOSTADDR",
    "PGSERVICE",
    "PGSSLMODE",
    "PGREQUIRESSL",
    "PGSSLNEGOTIATION",
    "PGSSLROOTCERT",
    "PGGSSENCMODE",
    "PGCHANNELBINDING",
    "PGREQUIREAUTH",
    "PGTARGETSESSIONATTRS",
)
"""The variables with which a driver would bypass or refuse the proxy, although the URL names it."""

SETTINGS: Final = {
    "listen_addresses": "",
    "fsync": "off",
    "full_page_writes": "off",
    "wal_level": "minimal",
    "max_wal_senders": "0",
    "max_connections": "500",  # for the pools of all `--jobs`
    "shared_buffers": "64MB",
    "autovacuum": "off",  # it would change query plans, and so the order of rows, at arbitrary times
    "deadlock_timeout": "1h",  # the proxy detects deadlocks instead, at the same point in every replay
    "jit": "off",
    "max_parallel_workers": "0",
    "timezone": "UTC",
    "log_min_messages": "fatal",
}

_DATABASES: Final = """
    select datname, exists (select from pg_stat_activity where application_name = substring(datname from %(name)s))
    from pg_database where datname ~ %(name)s and pg_get_userbyid(datdba) = current_user
"""
# OIDs grow, so these roles are younger than every remaining database, and were not created by a shared migration.
_LATER_ROLES: Final = "select rolname from pg_roles where oid >= 16384 and oid > (select max(oid) from pg_database)"
_DATABASE_NAME: Final = "^(graft_sim_[0-9a-f]{16})_[0-9a-f]{16}$"


@contextmanager
def provide_server(parent: Path) -> Iterator[str]:
    """Yield the `Server` as JSON. Raises `UsageError`."""
    import_psycopg()
    owner = f"graft_sim_{secrets.token_hex(8)}"
    with ExitStack() as stack:
        for variable in REDIRECTING_VARIABLES:
            stack.enter_context(replaced_variable(variable, None))
        if lent := os.environ.get(_LENT_SERVER):
            server = stack.enter_context(_borrowed_server(msgspec.json.decode(lent, type=Server), owner))
        elif url := os.environ.get(TEST_SERVER):
            server = _locate(url, owner)
            stack.enter_context(_session(server, f"connect to the server in {TEST_SERVER} without TLS"))
        else:
            server = stack.enter_context(_private_server(parent, owner))
        yield msgspec.json.encode(server).decode()


@contextmanager
def lend_server(parent: Path) -> Iterator[None]:
    """Provide one server to the simulations that this process starts, one at a time. Raises `UsageError`."""
    with provide_server(parent) as server, replaced_variable(_LENT_SERVER, server):
        yield


def new_database_name(owner: str) -> str:
    """Return a name that marks a database as that of a simulation."""
    return f"{owner}_{secrets.token_hex(8)}"


@contextmanager
def _borrowed_server(lent: Server, owner: str) -> Iterator[Server]:
    server = msgspec.structs.replace(lent, owner=owner, lender=lent.owner)
    try:
        with _session(server, "connect to the PostgreSQL server of the sweep"):
            yield server
    finally:
        if server.is_private:
            # Drop the roles that a simulation has created, so that the next one can create them again.
            psycopg = import_psycopg()
            with suppress(psycopg.Error), server.connect(server.database) as connection:
                for (role,) in connection.execute(_LATER_ROLES).fetchall():
                    with suppress(psycopg.Error):
                        connection.execute(f"drop role {quote(role)}")


# A private server


@contextmanager
def _private_server(parent: Path, owner: str) -> Iterator[Server]:
    programs = find_programs()
    with private_directory(parent, "postgresql", refuses_root=True) as directory:
        initdb = [str(programs / "initdb"), "-A", "trust", "-U", USER, "-E", "UTF8", "--no-locale", "--no-sync", "data"]
        postgres = [str(programs / "postgres"), "-D", "data", "-k", str(directory), "-p", str(PORT)]
        postgres += [f"--{name}={value}" for name, value in SETTINGS.items()]
        command = ["/bin/sh", "-c", f"{shlex.join(initdb)} >/dev/null && exec {shlex.join(postgres)}"]
        # SIGQUIT stops the server without a checkpoint. Unlike SIGKILL, it lets the server free its shared memory.
        with running_server("PostgreSQL", command, directory, partial(_is_ready, directory), signal.SIGQUIT):
            yield Server(str(directory), PORT, USER, "", "postgres", owner, is_private=True)


def find_programs() -> Path:
    """Return the directory of `initdb` and `postgres`. Raises `UsageError`."""
    problem = "its programs `initdb` and `postgres` were not found"
    for directory in _program_directories():
        if all(shutil.which(program, path=directory) for program in ("initdb", "postgres")):
            if os.geteuid() != 0 or is_public(directory):
                return directory
            problem = f"it does not run as root, and other users cannot read {directory}"
    raise UsageError(
        f"[sim.services] needs PostgreSQL, but {problem}",
        hint="install it, as with `apt install postgresql` or `brew install postgresql`, or add its programs to PATH\n"
        f"or name a test server: {TEST_SERVER}=postgresql://USER:PASSWORD@localhost/postgres",
    )


def _program_directories() -> Iterator[Path]:
    if postgres := shutil.which("postgres"):
        yield Path(postgres).resolve().parent
    with suppress(OSError, subprocess.CalledProcessError):
        output = subprocess.run(["pg_config", "--bindir"], capture_output=True, text=True, check=True).stdout
        yield Path(output.strip())
    versions = [path for path in DEBIAN_VERSIONS.glob("*") if path.name.isdigit()]
    for version in sorted(versions, key=lambda path: int(path.name), reverse=True):
        yield version / "bin"


def _is_ready(directory: Path) -> bool:
    """Read the server's status from its lock file, as `pg_ctl` does."""
    try:
        lines = (directory / "data" / "postmaster.pid").read_text().splitlines()
    except OSError:
        return False
    return [line.strip() for line in lines[7:]] == ["ready"]


# A test server


@contextmanager
def _session(server: Server, action: str) -> Iterator[None]:
    """Mark the simulation as running until the block ends, and then drop its databases."""
    with explained(action):
        session = server.connect(server.database)
    with session:
        _drop_databases(server, includes_own=False)
        try:
            yield
        finally:
            _drop_databases(server, includes_own=True)


def _locate(url: str, owner: str) -> Server:
    """Check a test server, and resolve its name, which a confined process could not do."""
    psycopg = import_psycopg()
    # The driver's messages quote the parts that it cannot parse or resolve, which may be parts of the password.
    malformed = UsageError(f"{TEST_SERVER} is malformed", hint=f"{URL_HINT}, with special characters percent-encoded")
    if not re.fullmatch(r"postgres(ql)?://([^@/]*@)?[^@]*", url):
        raise malformed
    try:
        settings = psycopg.conninfo.conninfo_to_dict(url)
    except psycopg.Error, UnicodeError:
        raise malformed from None
    if not re.fullmatch("[0-9,]*", settings.get("port", "")):
        raise malformed
    if settings.get("sslmode") in ("require", "verify-ca", "verify-full"):
        message = f"{TEST_SERVER} requires TLS, but the simulator's connections are not encrypted"
        raise UsageError(message, hint="name a test server on this machine or its private network, without `sslmode`")
    settings = {"connect_timeout": CONNECT_SECONDS, **settings, "sslmode": "disable"}
    with explained(f"connect to the server in {TEST_SERVER}", URL_HINT), psycopg.connect(**settings) as connection:
        info = connection.info
        if info.server_version < MIN_VERSION * 10_000:
            raise UsageError(f"the server in {TEST_SERVER} is too old", hint=f"use PostgreSQL {MIN_VERSION} or later")
        if not connection.execute("select rolcreatedb or rolsuper from pg_roles where rolname = user").fetchone()[0]:
            message = f"the role {info.user} in {TEST_SERVER} may not create databases"
            raise UsageError(message, hint=f"run `ALTER ROLE {quote(info.user)} CREATEDB` on the test server")
        return Server(info.hostaddr or info.host, info.port, info.user, info.password, info.dbname, owner)


def _drop_databases(server: Server, *, includes_own: bool) -> None:
    """Drop the databases of killed simulations, and optionally this one's. What cannot be dropped is left for later."""
    psycopg = import_psycopg()
    with suppress(psycopg.Error), server.connect(server.database) as connection:
        for name, is_running in connection.execute(_DATABASES, {"name": _DATABASE_NAME}).fetchall():
            with suppress(psycopg.Error):
                if includes_own and name.startswith(server.owner):
                    connection.execute(f"drop database {quote(name)} with (force)")
                elif not (is_running or name.startswith(server.template_owner)):
                    connection.execute(f"drop database {quote(name)}")
