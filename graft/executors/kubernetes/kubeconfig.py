"""The API server and user to connect with, from kubeconfig files or the Pod's service account.

The search order and merge rules are those of kubectl. A service account is expressed as the equivalent kubeconfig.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import yaml  # type: ignore[import-untyped]
from attrs import field, frozen

from graft.errors import InvalidConfig
from graft.platform.files import read_file
from graft.platform.kubernetes_api import ACCOUNT, in_cluster_server

PATH_KEYS = ("certificate-authority", "client-certificate", "client-key", "tokenFile")
UNSUPPORTED_USER_KEYS = ("auth-provider", "username", "as", "as-groups")  # ignoring one would change the identity


class Cluster(msgspec.Struct, rename="kebab", omit_defaults=True):
    server: str
    certificate_authority: str = ""
    certificate_authority_data: bytes = b""
    insecure_skip_tls_verify: bool = False
    tls_server_name: str = ""
    proxy_url: str = ""


class Variable(msgspec.Struct):
    name: str
    value: str


class Plugin(msgspec.Struct, rename="camel"):
    command: str
    api_version: str
    args: list[str] | None = None
    env: list[Variable] | None = None
    install_hint: str = ""
    provide_cluster_info: bool = False


class User(msgspec.Struct, rename="kebab"):
    token: str = ""
    token_file: str = msgspec.field(default="", name="tokenFile")
    client_certificate: str = ""
    client_certificate_data: bytes = b""
    client_key: str = ""
    client_key_data: bytes = b""
    exec: Plugin | None = None


@frozen
class Connection:
    cluster: Cluster
    user: User = field(repr=False)
    namespace: str


def find_connection(
    kubeconfig: Path | None, context: str, environ: Mapping[str, str], account: Path = ACCOUNT
) -> Connection:
    """Read `kubeconfig`, or else $KUBECONFIG, ~/.kube/config or the service account. Raises InvalidConfig."""
    if kubeconfig:
        return _read_kubeconfigs([kubeconfig], context)
    search_path = environ.get("KUBECONFIG") or f"{environ.get('HOME') or os.path.expanduser('~')}/.kube/config"
    if paths := [Path(name) for name in search_path.split(os.pathsep) if os.path.exists(name)]:
        return _read_kubeconfigs(paths, context)
    hint = "set the executor's `kubeconfig`, or run Graft in a Pod with a service account"
    server = in_cluster_server(environ)
    if context or not server:
        raise InvalidConfig(f"there is no kubeconfig at {search_path}", hint=hint)
    try:
        namespace = read_file(account / "namespace").decode().strip()
    except OSError as error:
        raise InvalidConfig(f"cannot read the service account in {account}: {error.strerror}", hint=hint) from error
    return Connection(Cluster(server, str(account / "ca.crt")), User(token_file=str(account / "token")), namespace)


def read_yaml(path: Path, description: str) -> dict[str, Any]:
    """Read a YAML or JSON mapping. Raises InvalidConfig, without quoting the file, which may hold credentials."""
    try:
        document = yaml.safe_load(read_file(path))
    except OSError as error:
        raise InvalidConfig(f"cannot read the {description} {path}: {error.strerror}") from error
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        mark = getattr(error, "problem_mark", None)
        location = f" (line {mark.line + 1})" if mark else ""
        raise InvalidConfig(f"the {description} {path} is not a single valid YAML document{location}") from None
    if not isinstance(document, dict | None):
        raise InvalidConfig(f"the {description} {path} must be a YAML mapping")
    return document or {}


def _read_kubeconfigs(paths: Sequence[Path], context_name: str) -> Connection:
    documents = {path: read_yaml(path, "kubeconfig") for path in paths}
    try:
        for document in documents.values():
            context_name = context_name or document.get("current-context", "")
        if not context_name:
            raise ValueError("it has no current context")
        context = _find_entry(documents, "context", context_name)
        cluster = msgspec.convert(_find_entry(documents, "cluster", context.get("cluster", "")), Cluster)
        if not cluster.server.startswith(("https://", "http://")):
            raise ValueError(f"the server {cluster.server!r} must start with https://")
        user = _find_entry(documents, "user", context["user"]) if context.get("user") else {}
        for key in UNSUPPORTED_USER_KEYS:
            if user.get(key):
                raise ValueError(f"`{key}` is not supported; use a token, a client certificate or an `exec` plug-in")
        return Connection(cluster, msgspec.convert(user, User), str(context.get("namespace") or "default"))
    except (ValueError, msgspec.ValidationError) as error:
        hint = "check it with `kubectl config view`, or set the executor's `kubeconfig` and `context`"
        raise InvalidConfig(f"cannot use the kubeconfig {', '.join(map(str, paths))}: {error}", hint=hint) from None


def _find_entry(documents: Mapping[Path, dict[str, Any]], kind: str, name: str) -> dict[str, Any]:
    """Return the first context, cluster or user called `name`, with paths resolved against its file."""
    for path, document in documents.items():
        for named in msgspec.convert(document.get(f"{kind}s") or [], list[dict[str, Any]]):
            if named.get("name") != name:
                continue
            entry, directory = msgspec.convert(named.get(kind) or {}, dict[str, Any]), path.absolute().parent
            entry |= {key: str(directory / str(entry[key])) for key in PATH_KEYS if entry.get(key)}
            if isinstance(plugin := entry.get("exec"), dict) and os.sep in str(plugin.get("command")):
                plugin["command"] = str(directory / str(plugin["command"]))
            return {key: value for key, value in entry.items() if value is not None}
    raise ValueError(f"it has no {kind} named {name!r}")
