"""`graft config`: show or validate a member's settings."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import click

from graft.cli.commands.cluster.serve import config_option, config_sources
from graft.cli.render.terminal import note, out
from graft.use_cases.cluster.checks import (
    check_certificates,
    check_discovery,
    check_member_executors,
    check_transport,
    check_worker_user,
    tls_warnings,
)
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from collections.abc import Iterator

    from graft.config import Settings
    from graft.config.conversion import Violation


@click.group("config")
def command() -> None:
    """Show or validate the settings for `graft serve`."""


@command.command("show")
@config_option
@click.option("--origin", is_flag=True, help="Show where each value came from.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with durations in seconds and sizes in bytes.")
def show(files: tuple[str, ...], origin: bool, as_json: bool) -> None:
    """Print the effective settings.

    The environment overrides files, which override the defaults. The output is a valid TOML configuration, with secrets
    hidden.
    """
    from graft.config import load, rendering

    loaded = load(config_sources(files), environ=os.environ)
    if not as_json:
        out(plain_text(rendering.render(loaded, origin=origin).rstrip("\n")))
        return
    import json

    out(json.dumps(rendering.as_json(loaded, origin=origin), indent=2))


@command.command("check")
@click.argument("files", nargs=-1, required=True, metavar="FILE…")
@click.option("--no-certs", is_flag=True, help="Skip checking the certificates and `worker_user` on this machine.")
def check(files: tuple[str, ...], no_certs: bool) -> None:
    """Validate configuration files, ignoring GRAFT_ variables.

    Later files override earlier ones. The certificates must exist, match each other, be currently valid and belong to
    this member. A discovery plugin must be installed, and `resources.worker_user` must exist.

    Exits with 0 if the files are valid, and 2 otherwise. Missing settings that `graft serve` requires are reported but
    are not errors, since flags or the environment may supply them.
    """
    from graft.config import load
    from graft.config.consistency import unfit_for_serving
    from graft.config.loader import TOP_LEVEL_KEYS
    from graft.config.sources import without_settings

    def on_this_machine(settings: Settings) -> Iterator[Violation]:
        yield from check_discovery(settings)
        yield from check_transport(settings)
        yield from check_member_executors(settings)
        if not no_certs:
            yield from check_worker_user(settings)

    loaded = load(files, environ=without_settings(os.environ, TOP_LEVEL_KEYS), check=on_this_machine)
    if not no_certs:
        check_certificates(loaded)
    for warning in tls_warnings(loaded.settings):
        note(plain_text(f"warning: {warning}"))
    lacking = unfit_for_serving(loaded.settings)
    for missing in lacking:
        tail = f" ({missing.suggestion})" if missing.suggestion else ""
        note(plain_text(f"`graft serve` also requires: `{'.'.join(missing.path)}`: {missing.message}{tail}"))
    verdict = "valid, but `graft serve` needs additional flags or GRAFT_ variables" if lacking else "ok"
    out(f"{', '.join(files)}: {verdict}")
