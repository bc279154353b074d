"""Validation across several settings.

`load` rejects any configuration with `contradictions`. `unfit_for_serving` adds the requirements for accepting
connections, which `graft config check` reports and `graft serve` enforces.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from operator import attrgetter

from graft.config.conversion import Violation
from graft.config.namespaces import check_namespaces, namespace_settings
from graft.config.settings import Settings, TransportSettings
from graft.config.units import format_size
from graft.plan.actions import TASK_KINDS
from graft.plan.quantities import CPU, MEMORY
from graft.plan.spilled import INLINE_BYTES

HTTPS_SECTIONS = ("observability", "webhooks", "web")


def contradictions(settings: Settings) -> list[Violation]:
    return [
        *_check_limits(settings),
        *_check_certificates(settings),
        *_check_bootstrap(settings),
        *_check_webhooks(settings),
        *_check_https(settings),
        *_check_web(settings),
        *_check_oidc(settings),
        *_check_worker_users(settings),
        *independent_violations(settings),
    ]


def independent_violations(settings: Settings) -> list[Violation]:
    """Return the violations that can be detected even if other settings are invalid."""
    return [
        *_check_founders(settings),
        *_check_slots(settings),
        *_check_type_limits(settings),
        *_check_devices(settings),
        *check_namespaces(settings.namespaces),
    ]


def unfit_for_serving(settings: Settings) -> list[Violation]:
    """Return the violations that prevent `graft serve` from starting."""
    return [*_check_encryption(settings), *_check_discovery(settings)]


def serving_advice(settings: Settings) -> Iterator[str]:
    """Yield the omissions that are not always errors. A member that joins needs no founders, for example."""
    discovery, host = settings.discovery, settings.transport.listen_host
    if not (discovery.founders or discovery.expect):
        yield "a new cluster also needs its initial members in `discovery.founders`"
    if discovery.kind == "kubernetes" and is_loopback(host):
        yield f"other pods cannot reach {host}: set `transport.listen_host` and `transport.advertise_address`"


def is_single_node(settings: Settings) -> bool:
    """Return whether the member forms a cluster by itself, and listens only on its Unix socket.

    It must have no TLS or address settings, and a static member list that holds at most itself. Anything more suggests
    forgotten certificates, and must not found a separate cluster.
    """
    discovery, security = settings.discovery, settings.security
    peers = [peer.removeprefix(f"{settings.node_id}=") for peer in discovery.peers]
    addressing = attrgetter("kind", "listen_host", "listen_port", "client_listen", "advertise_address")
    return (
        not (security.plaintext or security.cert_file)
        and addressing(settings.transport) == addressing(TransportSettings())
        and discovery.kind == "static"
        and max(len(peers), discovery.expect) <= 1
        and all(is_loopback(peer.rpartition(":")[0]) for peer in peers)
        and set(discovery.initial_set()) <= {settings.node_id}
        and "voter" in settings.resources.roles
    )


def is_loopback(host: str) -> bool:
    """Return whether `host` is a loopback address or `localhost`. Other names are not resolved."""
    if host.lower().rstrip(".") == "localhost":
        return True
    try:
        return ipaddress.ip_address(host.strip("[]").partition("%")[0]).is_loopback
    except ValueError:
        return False


def _check_limits(settings: Settings) -> Iterator[Violation]:
    engine, transport, storage = settings.engine, settings.transport, settings.storage
    if engine.heartbeat * 3 > engine.election_timeout * (1 + 1e-9):
        expected = f"expected at most a third of `engine.election_timeout` ({engine.election_timeout:g}s)"
        yield Violation(("engine", "heartbeat"), f"{expected}, got {engine.heartbeat:g}s")
    if engine.lease < 2 * engine.election_timeout:
        expected = f"expected at least twice `engine.election_timeout` ({engine.election_timeout:g}s)"
        yield Violation(("engine", "lease"), f"{expected}, so that leases survive an election; got {engine.lease:g}s")
    if transport.reconnect_max < transport.reconnect_min:
        expected = f"expected at least `transport.reconnect_min` ({transport.reconnect_min:g}s)"
        yield Violation(("transport", "reconnect_max"), f"{expected}, got {transport.reconnect_max:g}s")
    if storage.map_size < 2 * storage.quota:
        expected = f"expected at least twice `storage.quota` ({format_size(storage.quota)})"
        yield Violation(("storage", "map_size"), f"{expected}, got {format_size(storage.map_size)}")
    if storage.snapshot_chunk * 2 > transport.max_message_size:
        expected = f"expected at most half of `transport.max_message_size` ({format_size(transport.max_message_size)})"
        yield Violation(("storage", "snapshot_chunk"), f"{expected}, got {format_size(storage.snapshot_chunk)}")
    inline_size = min(engine.max_result_size or INLINE_BYTES, INLINE_BYTES)
    if inline_size * 4 > transport.max_message_size:
        expected = (
            f"expected at most a quarter of `transport.max_message_size` ({format_size(transport.max_message_size)})"
        )
        yield Violation(
            ("engine", "max_result_size"), f"{expected}, got {format_size(engine.max_result_size or inline_size)}"
        )


def _check_certificates(settings: Settings) -> Iterator[Violation]:
    security = settings.security
    if security.tls_max_version < security.tls_min_version:
        expected = f"expected at least `security.tls_min_version` ({security.tls_min_version})"
        yield Violation(("security", "tls_max_version"), f"{expected}, got {security.tls_max_version}")
    files = {name: getattr(security, name) for name in ("ca_file", "cert_file", "key_file", "crl_file")}
    for name in (name for name in ("cert_file", "key_file") if not files[name] and any(files.values())):
        configured = ", ".join(f"`security.{other}`" for other, file in files.items() if file)
        yield Violation(("security", name), f"expected a file, because {configured} is set; got nothing")
    if security.plaintext and any(files.values()):
        yield Violation(("security", "plaintext"), "expected either certificates or `plaintext`, got both")
    if security.force_plaintext and not security.plaintext:
        yield Violation(("security", "force_plaintext"), "expected `security.plaintext` to be set as well")


def _check_bootstrap(settings: Settings) -> Iterator[Violation]:
    discovery = settings.discovery
    if discovery.founders and discovery.expect:
        yield Violation(("discovery", "expect"), "expected either `discovery.founders` or `discovery.expect`, got both")
    if settings.node_id in discovery.initial_set() and "voter" not in settings.resources.roles:
        yield Violation(("resources", "roles"), "expected the role `voter`, because this member is a founder")
    if "standby" in settings.resources.roles and "voter" in settings.resources.roles:
        yield Violation(("resources", "roles"), "expected either `voter` or `standby`, got both")
    if "standby" in settings.resources.roles and discovery.expect:
        yield Violation(("discovery", "expect"), "expected 0, because a standby cannot found a cluster")
    if "standby" in settings.resources.roles and not settings.resources.region:
        yield Violation(("resources", "region"), "expected a region, because this member is a standby")


def _check_webhooks(settings: Settings) -> Iterator[Violation]:
    """Require a shared key, so that every member can verify the webhook URLs issued by the others."""
    if settings.webhooks.listen and not settings.security.secrets_key.reveal():
        yield Violation(("webhooks", "listen"), "expected `security.secrets_key` to be set as well")


def _check_https(settings: Settings) -> Iterator[Violation]:
    for name in HTTPS_SECTIONS:
        section = getattr(settings, name)
        if bool(section.cert_file) != bool(section.key_file):
            given, missing = ("cert_file", "key_file") if section.cert_file else ("key_file", "cert_file")
            yield Violation((name, missing), f"expected a file, because `{name}.{given}` is set; got nothing")


def _check_web(settings: Settings) -> Iterator[Violation]:
    """Require TLS wherever tokens and session cookies would cross a network."""
    web = settings.web
    if bool(web.cert_file) != bool(web.key_file):
        return  # `_check_https` reports it.
    if web.cert_file and web.plaintext:
        yield Violation(("web", "plaintext"), "expected either a certificate or `plaintext`, got both")
    elif web.listen and not (web.cert_file or web.plaintext or is_loopback(web.listen.rpartition(":")[0])):
        message = f"expected a loopback address, because `web.cert_file` is not set; got {web.listen}"
        yield Violation(("web", "listen"), message, "behind a proxy that terminates TLS, set `web.plaintext`")


def _check_oidc(settings: Settings) -> Iterator[Violation]:
    oidc = settings.web.oidc
    if bool(oidc.issuer) != bool(oidc.client_id):
        given, missing = ("issuer", "client_id") if oidc.issuer else ("client_id", "issuer")
        yield Violation(("web", "oidc", given), f"expected `web.oidc.{missing}` to be set as well")
    if oidc.issuer and not (oidc.operator_groups or oidc.author_groups or oidc.viewer_groups or oidc.grants):
        message = "expected `operator_groups`, `author_groups` or `viewer_groups` to be set as well"
        yield Violation(("web", "oidc", "issuer"), message, "a user without a role cannot sign in")


def _check_worker_users(settings: Settings) -> Iterator[Violation]:
    for name, namespace in namespace_settings(settings.namespaces).items():
        if namespace.worker_user and not settings.resources.worker_user:
            message = "expected `resources.worker_user` to be set as well"
            reason = "the steps of other namespaces would have the member's privileges"
            yield Violation(("namespaces", name, "worker_user"), message, reason)


def _check_founders(settings: Settings) -> Iterator[Violation]:
    founders = settings.discovery.initial_set()
    duplicates = {name for name in founders if founders.count(name) > 1}
    if duplicates:
        yield Violation(("discovery", "founders"), f"expected unique ids, got {', '.join(sorted(duplicates))} twice")


def _check_slots(settings: Settings) -> Iterator[Violation]:
    """Reject slots for unknown node kinds, which would never be used."""
    for kind in sorted(settings.resources.slots.keys() - TASK_KINDS):
        known = ", ".join(f"`{name}`" for name in sorted(TASK_KINDS))
        yield Violation(("resources", "slots", kind), f"expected a node kind that runs on a worker ({known})")


def _check_type_limits(settings: Settings) -> Iterator[Violation]:
    for name in settings.engine.type_limits:
        if not re.fullmatch(r"[\w-]+|[\w.-]+:[\w.]+", name):
            message = "expected a registered node type, `module:function` or a node kind as the key"
            yield Violation(("engine", "type_limits", name), message)


def _check_devices(settings: Settings) -> Iterator[Violation]:
    """Reject devices named `cpu` or `memory`, which have dedicated settings."""
    for name in sorted(settings.resources.devices.keys() & {CPU, MEMORY}):
        yield Violation(("resources", "devices", name), f"this name is reserved; set `resources.{name}` instead")


def _check_encryption(settings: Settings) -> Iterator[Violation]:
    security, transport = settings.security, settings.transport
    if not security.plaintext:
        if security.cert_file and not security.ca_file:
            yield Violation(("security", "ca_file"), "expected the CA that signs member and client certificates")
        if not (security.cert_file or is_single_node(settings)):
            advice = "or `security.plaintext = true` to try it out on one machine"
            yield Violation(
                ("security", "cert_file"), f"expected certificates (`graft certs dev` generates them), {advice}"
            )
        return
    listeners = [("listen_host", transport.listen_host)]
    listeners += [
        ("client_listen", address.rpartition(":")[0])
        for address in transport.client_listen
        if not address.startswith("unix:")
    ]
    for name, host in listeners:
        if not is_loopback(host) and not security.force_plaintext:
            message = f"expected a loopback address, because of `security.plaintext`, got {host}"
            yield Violation(("transport", name), message, "set `security.force_plaintext` to override")


def _check_discovery(settings: Settings) -> Iterator[Violation]:
    discovery, transport = settings.discovery, settings.transport
    if discovery.kind == "dns" and not discovery.dns.name:
        yield Violation(("discovery", "dns", "name"), "expected a name to look up, got nothing")
    if transport.listen_host in ("0.0.0.0", "::", "[::]") and not transport.advertise_address:
        message = "expected a reachable address, because the member listens on all interfaces"
        yield Violation(("transport", "advertise_address"), message)
