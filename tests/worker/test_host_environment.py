"""The environment and user of worker hosts."""

from __future__ import annotations

import os
import pwd
import subprocess
import sys
from pathlib import Path

import pytest

import graft
from graft.errors import UsageError
from graft.worker.hosts.environment import HostUser, host_environment, resolve_user
from graft.worker.hosts.pool import open_hosted_worker
from graft.worker.settings import HostSettings

OURS = {
    "PATH": "/bin",
    "LC_ALL": "C",
    "HOME": "/root",
    "AWS_SECRET_ACCESS_KEY": "no",
    "GRAFT_SECURITY__KEY": "no",
    "MINE_A": "a",
    "LD_PRELOAD": "no",
}


def of(
    passed: tuple[str, ...] = (), given: dict[str, str] | None = None, who: HostUser | None = None
) -> dict[str, str]:
    environment = host_environment(OURS, passed, given or {}, who)
    return {os.fsdecode(name): os.fsdecode(value) for name, value in environment.items()}


def test_only_allowlisted_variables_are_passed() -> None:
    assert of().keys() == {"PATH", "LC_ALL", "HOME", "PYTHONPATH"}
    assert of(("MINE_*",))["MINE_A"] == "a"


def test_member_settings_are_never_passed() -> None:
    assert not any(name.startswith("GRAFT_") for name in of(("*",)))


def test_configured_variables_take_precedence() -> None:
    assert of(("MINE_A",), {"MINE_A": "b"})["MINE_A"] == "b"


def test_source_checkout_is_on_the_python_path() -> None:
    assert str(Path(graft.__file__).parent.parent) in of()["PYTHONPATH"].split(os.pathsep)


def test_another_user_gets_its_own_name_and_home() -> None:
    entry = pwd.getpwuid(65534)
    variables = of(who=HostUser(entry.pw_uid, entry.pw_gid, (), {"HOME": entry.pw_dir, "USER": entry.pw_name}))
    assert (variables["HOME"], variables["USER"]) == (entry.pw_dir, entry.pw_name)


@pytest.mark.parametrize(
    ("user", "group", "message"),
    [
        ("nobody-at-all", None, "worker hosts cannot be started: there is no user nobody-at-all"),
        ("4294967294", None, "worker hosts cannot be started: there is no user 4294967294"),
        (None, "no-such-group", "worker hosts cannot be started: there is no group no-such-group"),
    ],
)
async def test_unknown_user_or_group_is_rejected(user: str | None, group: str | None, message: str) -> None:
    with pytest.raises(UsageError) as caught:
        async with open_hosted_worker(HostSettings(user=user, group=group)):
            pass
    assert caught.value.message == message


def test_switching_user_needs_capabilities(monkeypatch: pytest.MonkeyPatch) -> None:
    other = next(entry for entry in pwd.getpwall() if entry.pw_uid not in (0, 65534))
    nobody = pwd.getpwuid(65534)
    monkeypatch.setattr(os, "geteuid", lambda: nobody.pw_uid)
    monkeypatch.setattr(os, "getegid", lambda: nobody.pw_gid)
    monkeypatch.setattr("graft.worker.hosts.environment.missing_capabilities", lambda: ["KILL"])
    with pytest.raises(UsageError, match=f"cannot run as {other.pw_name}.*lacks CAP_KILL"):
        resolve_user(other.pw_name, None)
    assert resolve_user(nobody.pw_name, None) is None, "that is who we are"
    assert resolve_user(None, None) is None


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_becoming_another_user_is_permanent() -> None:
    user = resolve_user("nobody", None)
    done = subprocess.run(
        user.command(["/bin/sh", "-c", "id -u; id -ru; id -g; id -rg; id -G"]), capture_output=True, cwd="/"
    )
    assert (done.returncode, done.stderr) == (0, b"")
    assert list(map(int, done.stdout.split())) == [user.uid, user.uid, user.gid, user.gid, *user.groups]


@pytest.mark.release
def test_spare_has_imported_the_compiler_and_started_no_thread():
    """A thread from before its `Hello` would keep the privileges that a shared host drops."""
    program = (
        "import sys, threading; from graft.worker.hosts.__main__ import import_ahead; import_ahead(); "
        "assert threading.active_count() == 1; assert 'graft_dsl.compiler' in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
