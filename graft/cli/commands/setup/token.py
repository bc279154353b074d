"""`graft token`: manage the credentials of the HTTP API and the web UI."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import click

from graft import formatting
from graft.api.access import DEFAULT_LIFETIME_SECONDS, SECRET_PREFIX, USER_PREFIX, TokenView, token_id
from graft.api.json_records import token_record
from graft.api.protocol import Service
from graft.cli.options.cluster import call_service
from graft.cli.options.location import location_options
from graft.cli.read_session import read
from graft.cli.render.styles import Span
from graft.cli.render.table import print_table
from graft.cli.render.terminal import note, out, out_json
from graft.config.units import format_duration
from graft.errors import UsageError
from graft.namespaces import DEFAULT_NAMESPACE
from graft.plan.quantities import duration_ms
from graft.security.grants import are_within, is_grant
from graft.security.roles import USER_ROLES
from graft.use_cases.connections.location import Location

HEAD: Final = ("ID", "USER", "ROLES", "CREATED BY", "EXPIRES")
SHORT_ID_LENGTH: Final = 12


@click.group("token")
def command() -> None:
    """Create, list, revoke or resume API tokens.

    A token authenticates to the HTTP API and the web UI. On a cluster, these commands require the operator role.
    """


def _check_roles(_context: click.Context, _option: click.Parameter, roles: tuple[str, ...]) -> tuple[str, ...]:
    for role in roles:
        if not is_grant(role, USER_ROLES):
            raise click.BadParameter(f"{role[:80]!r} is not one of {', '.join(USER_ROLES)}, or ROLE@NAMESPACE")
    return roles


@command.command("create")
@click.argument("name")
@click.option(
    "--role",
    "roles",
    metavar="ROLE[@NAMESPACE]",
    multiple=True,
    default=["viewer"],
    callback=_check_roles,
    help="A role to grant: operator, author or viewer (the default). May be repeated.",
)
@click.option(
    "--expires",
    metavar="DURATION",
    default=format_duration(DEFAULT_LIFETIME_SECONDS),
    show_default=True,
    help="How long the token is valid.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def create(name: str, roles: tuple[str, ...], expires: str, as_json: bool, location: Location) -> int:
    """Create a token and print its secret, which is not stored. Its holder acts as the user token:NAME."""
    try:
        lifetime_seconds = duration_ms(expires) / 1000
    except ValueError as error:
        raise UsageError(f"--expires: {expires} is {error}", hint="for example, 90d or 12h") from None

    async def body(service: Service) -> None:
        issued = await service.create_token(name, roles, lifetime_seconds)
        if as_json:
            out_json(token_record(issued.token) | {"secret": issued.secret})
        else:
            out(issued.secret)
            expiry = formatting.timestamp(issued.token.expires_at)
            granted = ", ".join(issued.token.roles)
            note(f"created {issued.token.user} ({granted}), valid until {expiry}; the secret is shown only once")

    return call_service(location, body, create=True)


@command.command("ls")
@click.option("--sessions", is_flag=True, help="List browser sessions instead.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
@location_options
def show(sessions: bool, as_json: bool, location: Location) -> None:
    """List the unexpired tokens, oldest first."""
    tokens = [token for token in read(location, lambda source: source.tokens()) if token.is_session == sessions]
    if location.namespace != DEFAULT_NAMESPACE:  # a data directory lists them all
        tokens = [token for token in tokens if are_within(token.roles, location.namespace)]
    if as_json:
        for token in tokens:
            out_json(token_record(token))
    elif tokens:
        print_table(HEAD, [_row(token) for token in tokens], shrink_column=3)
    else:
        note("there are no sessions" if sessions else "there are no tokens; `graft token create NAME` creates one")


def _row(token: TokenView) -> list[Span]:
    return [
        (token.id[:SHORT_ID_LENGTH], "dim"),
        (f"{token.user} (suspended)" if token.is_suspended else token.user, ""),
        (", ".join(token.roles), ""),
        (token.created_by or "-", "dim"),
        (formatting.timestamp(token.expires_at), ""),
    ]


@command.command("revoke")
@click.argument("selector", metavar="TOKEN")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def revoke(selector: str, as_json: bool, location: Location) -> int:
    """Revoke a token and its browser sessions.

    TOKEN is an id, a secret, or a name. A name selects all tokens and sessions of that name, so it can sign a user out.
    """

    async def body(service: Service) -> None:
        tokens = _select(await service.tokens(), selector, location.namespace)
        await service.revoke_tokens([token.id for token in tokens])
        if as_json:
            out_json({"revoked": [token.id for token in tokens]})
        else:
            for token in tokens:
                note(f"revoked {'session ' if token.is_session else ''}{token.id[:SHORT_ID_LENGTH]} ({token.user})")

    return call_service(location, body)


@command.command("resume")
@click.argument("selector", metavar="[TOKEN]", required=False)
@click.option("--all", "everything", is_flag=True, help="Resume every suspended token.")
@location_options
def resume(selector: str | None, everything: bool, location: Location) -> int:
    """Resume tokens that a restore has suspended. First revoke those that were revoked after the backup."""
    if everything == (selector is not None):
        raise UsageError("specify either a token or --all", hint="`graft token ls` lists the tokens")

    async def body(service: Service) -> None:
        tokens = await service.tokens()
        selected = tokens if selector is None else _select(tokens, selector, location.namespace)
        ids = [token.id for token in selected if token.is_suspended]
        await service.resume_tokens(ids)
        note(f"resumed {formatting.counted(len(ids), 'token')}")

    return call_service(location, body)


def _select(tokens: Sequence[TokenView], selector: str, namespace: str) -> list[TokenView]:
    keys = {selector, USER_PREFIX + selector, f"{USER_PREFIX}{selector}@{namespace}", token_id(selector)}
    selected = [token for token in tokens if keys & {token.user, token.id, token.id[:SHORT_ID_LENGTH]}]
    selected += [token for token in tokens if token.is_session and selector and token.created_by == selector]
    if not selected:
        shown = "this secret" if selector.startswith(SECRET_PREFIX) else repr(selector[:80])
        raise UsageError(f"no valid token or session matches {shown}", hint="`graft token ls` lists the tokens")
    return selected
