"""The options that select a data directory or a cluster."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, cast

import click
from attrs import evolve
from click.core import ParameterSource

from graft.cli.options.env_file import env_file_option
from graft.errors import Unreachable, UsageError
from graft.namespaces import DEFAULT_NAMESPACE, validate_namespace
from graft.use_cases.connections.current_namespace import NAMESPACE_VARIABLE
from graft.use_cases.connections.location import DEFAULT_DATA_DIRECTORY, Location, LocationArguments

FROM_ENVIRONMENT = "this address comes from GRAFT_SERVER; run `unset GRAFT_SERVER` to work locally"


def _check_not_empty(_ctx: click.Context, _param: click.Parameter, data: str) -> str:
    if not data:
        raise UsageError("--data is empty", hint=f"omit it to use {DEFAULT_DATA_DIRECTORY} in the current directory")
    return data


_DATA = click.option(
    "--data",
    metavar="DIR",
    envvar="GRAFT_DATA",
    default=DEFAULT_DATA_DIRECTORY,
    callback=_check_not_empty,
    help="Data directory (default: .graft in the current directory; env var: GRAFT_DATA).",
)
_SERVER = (
    click.option(
        "--server",
        metavar="HOST:PORT",
        envvar="GRAFT_SERVER",
        multiple=True,
        help="Connect to a cluster instead; separate addresses with commas (env var: GRAFT_SERVER).",
    ),
    click.option(
        "--tls-ca", metavar="FILE", envvar="GRAFT_TLS_CA", help="CA certificate of the cluster (env var: GRAFT_TLS_CA)."
    ),
    click.option(
        "--tls-cert", metavar="FILE", envvar="GRAFT_TLS_CERT", help="Client certificate (env var: GRAFT_TLS_CERT)."
    ),
    click.option(
        "--tls-key", metavar="FILE", envvar="GRAFT_TLS_KEY", help="Client private key (env var: GRAFT_TLS_KEY)."
    ),
    click.option("--no-tls", is_flag=True, help="Connect without TLS, even to another machine."),
)
NAMESPACE = "--namespace"
_NAMESPACE = click.option(
    NAMESPACE,
    metavar="NAME",
    envvar=NAMESPACE_VARIABLE,
    default=DEFAULT_NAMESPACE,
    help=f"Namespace to work in (env var: {NAMESPACE_VARIABLE}).",
)
NAMES = ("data", "server", "tls_ca", "tls_cert", "tls_key", "no_tls", "namespace")


def add_options[F: Callable[..., Any]](command: F, *options: Callable[[Any], Any]) -> F:
    """Apply decorators as if they were stacked above `command` in this order."""
    for option in reversed(options):
        command = option(command)
    return command


def location_options[F: Callable[..., Any]](command: F) -> F:
    """Add --data, --server, --namespace and the TLS options, passed to the command as `location`."""

    @wraps(command)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        location = parse_location(click.get_current_context(), kwargs)
        try:
            return command(*args, location=location, **kwargs)
        except Unreachable as error:
            if "server" in location.inherited:
                error.hint = "\n".join([*filter(None, [error.hint]), FROM_ENVIRONMENT])
            raise

    return cast("F", add_options(wrapper, _DATA, *_SERVER, _NAMESPACE, env_file_option))


def parse_location(ctx: click.Context, options: dict[str, Any]) -> Location:
    """Remove the location options from `options`, and combine them. Raises UsageError."""
    values = {name: options.pop(name) for name in NAMES}
    validate_namespace(values["namespace"])
    servers = tuple(part for text in values.pop("server") for part in text.replace(",", " ").split())
    if servers and _is_explicit(ctx, "data"):
        if _is_explicit(ctx, "server"):
            raise UsageError("--data and --server are mutually exclusive")
        servers = ()  # the command line wins over the environment
    if not servers and _is_explicit(ctx, "server"):
        raise UsageError("--server is empty", hint="use --server HOST:PORT")
    inherited = {name for name in NAMES if ctx.get_parameter_source(name) is ParameterSource.ENVIRONMENT}
    return Location(servers=servers, inherited=frozenset(inherited), **values)


def with_app_location(ctx: click.Context, location: Location, app: LocationArguments) -> Location:
    """Apply the location that an app declares, which ranks between the command line and the environment."""
    if app.namespace is not None and not _is_explicit(ctx, "namespace"):
        location = evolve(location, namespace=validate_namespace(app.namespace))
    if not app.has_address or _is_explicit(ctx, "data") or _is_explicit(ctx, "server"):
        return location
    from graft.sdk.arguments import resolve_location

    declared = resolve_location(*app)
    inherited = location.inherited - {"data", "server"}
    return evolve(location, data=declared.data, servers=declared.servers, inherited=inherited)


def _is_explicit(ctx: click.Context, name: str) -> bool:
    return ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE
