"""Tokens and client certificates of a kubeconfig user, which can rotate while jobs run."""

from __future__ import annotations

import ssl
import time
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
import trio

from graft.executors.interface import Unavailable
from graft.executors.kubernetes.kubeconfig import Cluster, Connection, Plugin
from graft.platform.files import read_file
from graft.platform.pem import PemText
from graft.platform.tls import create_tls_context, load_identity

PLUGIN_TIMEOUT_SECONDS = 60.0
REREAD_INTERVAL = timedelta(minutes=1)


class Credentials(msgspec.Struct, rename="camel"):
    """A token, a PEM certificate and key, or both, in the format that `exec` plug-ins print."""

    token: str = ""
    client_certificate_data: str = ""
    client_key_data: str = ""
    expiration_timestamp: datetime | None = None

    @property
    def expired(self) -> bool:
        return self.expiration_timestamp is not None and self.expiration_timestamp.timestamp() <= time.time()


class PluginOutput(msgspec.Struct):
    status: Credentials


async def load_credentials(connection: Connection, environ: Mapping[str, str]) -> Credentials:
    """Read the user's credentials, or run their plug-in. Raises Unavailable."""
    user = connection.user
    credentials = Credentials(
        _read(user.token_file).strip() or user.token.strip(),
        _read(user.client_certificate, user.client_certificate_data),
        _read(user.client_key, user.client_key_data),
        datetime.now(UTC) + REREAD_INTERVAL,
    )
    if user.exec and not (credentials.token or credentials.client_certificate_data):
        credentials = await _run_plugin(user.exec, connection.cluster, environ)
    token = credentials.token
    if not (token.isascii() and token.isprintable()) or " " in token:  # the HTTP client's error would quote it
        raise Unavailable("the Kubernetes token contains whitespace or other invalid characters")
    return credentials


def create_client_context(cluster: Cluster, credentials: Credentials) -> ssl.SSLContext:
    """Return a TLS context with the cluster's CA and the user's certificate, if any. Raises Unavailable."""
    try:
        context = create_tls_context(ca_pem=_read_ca(cluster) or None)
        if cluster.insecure_skip_tls_verify:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if credentials.client_certificate_data:
            identity = PemText(f"{credentials.client_certificate_data}\n{credentials.client_key_data}\n")
            load_identity(context, identity, identity)
    except OSError as error:
        raise Unavailable(f"cannot load the CA or client certificate for {cluster.server}: {error}") from error
    return context


async def _run_plugin(plugin: Plugin, cluster: Cluster, environ: Mapping[str, str]) -> Credentials:
    spec: dict[str, Any] = {"interactive": False}
    if plugin.provide_cluster_info:
        ca = _read_ca(cluster).encode()
        spec["cluster"] = msgspec.structs.replace(cluster, certificate_authority="", certificate_authority_data=ca)
    request = msgspec.json.encode({"apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": spec})
    variables = {variable.name: variable.value for variable in plugin.env or ()}
    environ = {**environ, **variables, "KUBERNETES_EXEC_INFO": request.decode()}
    subject = f"the kubeconfig's credential plug-in `{plugin.command}`"
    try:
        with trio.fail_after(PLUGIN_TIMEOUT_SECONDS):
            command = [plugin.command, *(plugin.args or ())]
            result = await trio.run_process(command, env=environ, capture_stdout=True, capture_stderr=True, check=False)
    except (OSError, ValueError) as error:
        raise Unavailable(f"cannot run {subject}: {error}. {plugin.install_hint}".strip()) from error
    except trio.TooSlowError:
        raise Unavailable(f"{subject} timed out; if it needs a login, run kubectl first") from None
    if result.returncode:
        detail = result.stderr[-500:].decode(errors="replace").strip()
        raise Unavailable(f"{subject} exited with status {result.returncode}: {detail}")
    try:
        credentials = msgspec.json.decode(result.stdout, type=PluginOutput).status
    except ValueError as error:
        raise Unavailable(f"{subject} did not print an ExecCredential: {error}") from None
    if not (credentials.token or credentials.client_certificate_data):
        raise Unavailable(f"{subject} printed neither a token nor a certificate")
    return credentials


def _read_ca(cluster: Cluster) -> str:
    return _read(cluster.certificate_authority, cluster.certificate_authority_data)


def _read(path: str, inline: bytes = b"") -> str:
    try:
        content = read_file(Path(path)) if path and not inline else inline
    except OSError as error:
        raise Unavailable(f"cannot read Kubernetes credentials from {path}: {error.strerror}") from error
    return content.decode("ascii", "ignore")  # a PEM file may have comments in any encoding
