"""`graft certs`: generate development certificates."""

from __future__ import annotations

from pathlib import Path

import click

from graft.cli.render.terminal import note, out_json
from graft.errors import UsageError


@click.group("certs")
def command() -> None:
    """Generate development certificates."""


@command.command("dev")
@click.argument("directory", metavar="DIR")
@click.option("--cluster", default="dev", show_default=True, metavar="NAME", help="The cluster name.")
@click.option(
    "--member", "members", multiple=True, metavar="NAME", help="A member; may be repeated (default: n1, n2, n3)."
)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="HOST",
    help="An extra host name or IP address for the member certificates. May be repeated.",
)
@click.option(
    "--namespace",
    "namespaces",
    multiple=True,
    metavar="NAME",
    help="Also write a client certificate for each role in this namespace. May be repeated.",
)
@click.option("--days", type=click.IntRange(1, 36_500), default=365, show_default=True, help="Validity in days.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def dev(
    directory: str,
    cluster: str,
    members: tuple[str, ...],
    hosts: tuple[str, ...],
    namespaces: tuple[str, ...],
    days: int,
    as_json: bool,
) -> None:
    """Write a certificate authority, member certificates and one client certificate per role to DIR.

    An existing authority is reused. In production, use a managed certificate authority.
    """
    from graft.security.certs import generate_dev_certificates

    names = members or ("n1", "n2", "n3")
    try:
        pki = generate_dev_certificates(Path(directory), cluster, names, hosts, namespaces=namespaces, days=days)
    except OSError as error:
        raise UsageError(f"{error.filename or directory} cannot be written: {error.strerror or error}") from error
    if as_json:
        files = {**pki.members, **pki.clients}
        out_json(
            {
                "authority": str(pki.authority),
                "certificates": {
                    name: {"certificate": str(pair.certificate), "key": str(pair.key)} for name, pair in files.items()
                },
            }
        )
        return
    note(f"{directory}: an authority (ca.crt), members {', '.join(pki.members)}, clients {', '.join(pki.clients)}")
    note("  as a client:")
    operator = pki.clients["operator"]
    note(f"  export GRAFT_TLS_CA={pki.authority} GRAFT_TLS_CERT={operator.certificate} GRAFT_TLS_KEY={operator.key}")
