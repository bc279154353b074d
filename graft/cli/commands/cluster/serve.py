"""`graft serve`: run a cluster member."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

import click

from graft.errors import UsageError

if TYPE_CHECKING:
    from graft.config import Loaded


config_option = click.option(
    "--config",
    "files",
    multiple=True,
    metavar="FILE",
    help="A TOML, YAML or JSON file, or an http(s) URL; may be repeated, later ones win. (env var: GRAFT_CONFIG)",
)


@click.command("serve", short_help="Run a cluster member.")
@config_option
@click.option("--name", metavar="NAME", help="The member's id in the cluster (`node_id`).")
@click.option("--data", metavar="DIR", help="Data directory (`storage.directory`; env var: GRAFT_DATA).")
@click.option("--listen", metavar="HOST:PORT", help="Address for members and clients (`transport.listen_*`).")
@click.option("--peer", "peers", multiple=True, metavar="HOST:PORT", help="A peer address (`discovery.peers`).")
@click.option(
    "--founder",
    "founders",
    multiple=True,
    metavar="NAME",
    help="A founding member. Repeat for each, or use a range such as 'graft-{0..2}'.",
)
@click.option("--certs", metavar="DIR", help="Directory with NAME.crt, NAME.key and ca.crt (see `graft certs dev`).")
@click.option("--plaintext", is_flag=True, help="Disable TLS. For single-machine use only.")
@click.option(
    "--set", "assignments", multiple=True, metavar="KEY=VALUE", help="Any other setting, such as engine.lease=3s."
)
@click.option("--stop-at-eof", is_flag=True, hidden=True, help="Stop when standard input ends.")
def command(files: tuple[str, ...], certs: str | None, stop_at_eof: bool, **settings: Any) -> int:
    """Run a cluster member.

    To bootstrap a cluster, start every founder with the same list of founders; they wait for each other. Any other
    member joins its peers' cluster. On later starts, the member's identity and state come from its data directory.

    A directory created by `graft run` becomes the first member of a new cluster.

    SIGTERM or Ctrl-C drains the member: it hands over its work, waits for running steps (`engine.drain_timeout`) and
    exits. A second signal stops it immediately. SIGHUP reloads the settings.
    """
    from graft.config import Flag, load
    from graft.use_cases.cluster.checks import check_member_executors

    flags = _flags(**settings)
    sources = config_sources(files)
    if certs is not None:  # the file names depend on the member's name, which any source may set
        flags |= dict.fromkeys(("security.ca_file", "security.cert_file", "security.key_file"), Flag(certs, "--certs"))
    loaded = load(sources, environ=os.environ, flags=flags, check=check_member_executors)
    if certs is not None:
        member = loaded.settings.node_id
        file_names = {"ca_file": "ca.crt", "cert_file": f"{member}.crt", "key_file": f"{member}.key"}
        flags |= {f"security.{key}": Flag(f"{certs}/{name}", "--certs") for key, name in file_names.items()}
        loaded = load(sources, environ=os.environ, flags=flags)
    _check_complete(loaded)
    from graft.use_cases.cluster.server_process import serve

    if not loaded.settings.web.listen:
        return serve(loaded, stop_at_eof=stop_at_eof)
    from graft.web.member import open_member_web

    return serve(loaded, stop_at_eof=stop_at_eof, web=open_member_web)


def config_sources(files: tuple[str, ...]) -> tuple[str, ...]:
    """Return the values of `--config`, or else that of GRAFT_CONFIG."""
    return files or tuple(filter(None, [os.environ.get("GRAFT_CONFIG")]))


def _flags(
    name: str | None,
    data: str | None,
    listen: str | None,
    peers: tuple[str, ...],
    founders: tuple[str, ...],
    plaintext: bool,
    assignments: tuple[str, ...],
) -> dict[str, Any]:
    """Convert command-line options to settings."""
    from graft.config import Flag

    flags: dict[str, Any] = {}
    if name is not None:
        flags["node_id"] = Flag(name, "--name")
    if data is not None:
        flags["storage.directory"] = Flag(data, "--data")
    if listen is not None:
        host, colon, port = listen.rpartition(":")
        if not colon or not host or not port.isdecimal():
            raise UsageError(f"--listen {listen!r} is not an address", hint="write HOST:PORT, such as 127.0.0.1:7400")
        flags["transport.listen_host"] = Flag(host.strip("[]"), "--listen")
        flags["transport.listen_port"] = Flag(int(port), "--listen")
    if peers:
        flags["discovery.peers"] = Flag(list(peers), "--peer")
    if founders:
        flags["discovery.founders"] = Flag(list(founders), "--founder")
    if plaintext:
        flags["security.plaintext"] = Flag(True, "--plaintext")
    return flags | parse_assignments(assignments)


def parse_assignments(assignments: tuple[str, ...]) -> dict[str, Any]:
    """Convert `--set` options to settings."""
    from graft.config import Flag

    flags: dict[str, Any] = {}
    for assignment in assignments:
        key, equals, value = assignment.partition("=")
        if not equals:
            raise UsageError(f"--set {assignment!r} has no value", hint="write --set KEY=VALUE")
        flags[key] = Flag(value, f"--set {key}")
    return flags


def _check_complete(loaded: Loaded) -> None:
    """Raise UsageError if the settings are valid but insufficient to run a member."""
    from graft.config.consistency import serving_advice, unfit_for_serving

    problems = unfit_for_serving(loaded.settings)
    if problems:
        lines = [f"`{'.'.join(problem.path)}`: {problem.message}" for problem in problems]
        hints = [problem.suggestion for problem in problems if problem.suggestion]
        hints += serving_advice(loaded.settings)
        hint = "; ".join(hints) or "`graft config show --origin` shows where each setting comes from"
        raise UsageError("cannot start the member: " + "; ".join(lines), hint=hint)
