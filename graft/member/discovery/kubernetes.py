"""Discovery from the EndpointSlices of a headless Kubernetes Service.

This is the standard list-then-watch protocol ("Efficient detection of changes" in Kubernetes API Concepts). Each watch
lasts `watch_timeout`, and the next resumes from the last `resourceVersion`, which bookmarks also advance. A 410 Gone,
as a status or an ERROR event, triggers a new list.

Unready pods are included, because no pod is ready during bootstrap. A terminating endpoint is included while it is
`serving`, which defaults to `ready` and then to true. The service account needs `list` and `watch` on
`endpointslices.discovery.k8s.io` in its namespace.
"""

from __future__ import annotations

import json
import ssl
from collections.abc import Iterator, Mapping
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

import httpx2
import trio
from attrs import frozen

from graft.config.settings import MEMBER_PORT
from graft.errors import DiscoveryError, DiscoveryUnfit
from graft.member.discovery.records import DiscoveryContext, Peer, ReportPeers
from graft.platform.files import read_file
from graft.platform.kubernetes_api import (
    ACCOUNT,
    CONNECT_TIMEOUT_SECONDS,
    CONNECTION_ERRORS,
    error_message,
    in_cluster_server,
)
from graft.platform.pem import PemSource, pem_source
from graft.platform.sockets import join_host_port
from graft.platform.tls import create_tls_context

WATCH_GRACE_SECONDS = 15.0  # a watch that stays silent this long past its timeout is considered dead
REWATCH_DELAY_SECONDS = 0.5  # avoids a busy loop if the server closes each watch immediately
MAX_LINE_BYTES = 8 * 2**20
MAX_ITEMS = 10_000
STATUS_HINTS = {
    401: "the service account token was not accepted",
    403: "the service account may not list and watch endpointslices",
}
Slices = dict[str, Mapping[str, Any]]  # by name


class Gone(Exception):
    """The requested resource version has expired."""


@frozen
class Kubernetes:
    api_server: str
    namespace: str
    service: str
    port_name: str
    default_port: int
    token_file: Path
    ca_file: PemSource
    watch_timeout_seconds: float
    transport: httpx2.AsyncBaseTransport | None = None  # for tests

    @property
    def about(self) -> str:
        return f"kubernetes: service {self.service} in {self.namespace}"

    async def watch(self, report: ReportPeers) -> None:
        try:
            async with self._client() as client:
                while True:
                    with suppress(Gone):
                        await self._list_and_watch(client, report)
                    await trio.sleep(REWATCH_DELAY_SECONDS)
        except CONNECTION_ERRORS as error:
            detail = str(error) or type(error).__name__
            raise DiscoveryError(f"cannot reach the API server {self.api_server}: {detail}") from error

    async def _list_and_watch(self, client: httpx2.AsyncClient, report: ReportPeers) -> None:
        """List the slices, then watch them until the resource version expires."""
        response = await client.get(self._path(), params=self._selector(), headers=self._headers())
        if response.status_code != 200:
            raise _api_error(response.status_code, error_message(response.content))
        listed = _parse_object(response.content)
        version = _resource_version(listed)
        slices: Slices = {_resource_name(item): item for item in listed.get("items") or ()}
        report(self.extract_peers(slices))
        while True:
            version = await self._watch(client, version, slices, report)
            await trio.sleep(REWATCH_DELAY_SECONDS)

    async def _watch(self, client: httpx2.AsyncClient, version: str, slices: Slices, report: ReportPeers) -> str:
        """Run one watch and return the version to resume from. Raises Gone, DiscoveryError or an httpx2 error."""
        params = {
            **self._selector(),
            "watch": "1",
            "resourceVersion": version,
            "allowWatchBookmarks": "true",
            "timeoutSeconds": str(max(1, round(self.watch_timeout_seconds))),
        }
        timeout = httpx2.Timeout(CONNECT_TIMEOUT_SECONDS, read=self.watch_timeout_seconds + WATCH_GRACE_SECONDS)
        request = client.stream("GET", self._path(), params=params, headers=self._headers(), timeout=timeout)
        async with request as response:
            if response.status_code != 200:
                raise _api_error(response.status_code, error_message(await response.aread()))
            rest = b""
            async with aclosing(response.aiter_bytes()) as chunks:
                async for chunk in chunks:
                    *lines, rest = (rest + chunk).split(b"\n")
                    if len(rest) > MAX_LINE_BYTES:
                        raise DiscoveryError("the API server sent an event that is too large")
                    for line in filter(bytes.strip, lines):
                        version = self._apply(_parse_object(line), slices, report) or version
        return version

    def _apply(self, event: Mapping[str, Any], slices: Slices, report: ReportPeers) -> str:
        """Apply an event and return its version. An ERROR event raises Gone or DiscoveryError."""
        kind, item = event.get("type"), event.get("object") or {}
        if kind == "ERROR":
            raise _api_error(item.get("code"), item.get("message"))
        if kind == "DELETED":
            slices.pop(_resource_name(item), None)
        elif kind in ("ADDED", "MODIFIED") and (_resource_name(item) in slices or len(slices) < MAX_ITEMS):
            slices[_resource_name(item)] = item
        if kind != "BOOKMARK":
            report(self.extract_peers(slices))
        return _resource_version(item)

    def extract_peers(self, slices: Slices) -> frozenset[Peer]:
        """Return the distinct endpoints of all slices, which may briefly overlap."""
        return frozenset(peer for item in slices.values() for peer in self._slice_peers(item))

    def _slice_peers(self, item: Mapping[str, Any]) -> Iterator[Peer]:
        ports = item.get("ports") or ()
        named = [entry for entry in ports if not self.port_name or entry.get("name") == self.port_name]
        if self.port_name and not named:
            return
        port = (named[0].get("port") if named else None) or self.default_port
        for endpoint in item.get("endpoints") or ():
            if _is_terminated(endpoint.get("conditions") or {}):
                continue
            target = endpoint.get("targetRef") or {}
            pod = target.get("name", "") if target.get("kind") == "Pod" else ""
            for address in (endpoint.get("addresses") or ())[:1]:  # the other addresses are the same endpoint
                yield Peer(join_host_port(address, port), pod, f"kubernetes {self.service}")

    def _client(self) -> httpx2.AsyncClient:
        verify: ssl.SSLContext | bool = True
        if self.transport is None and self.api_server.startswith("https:") and self.ca_file != Path():
            try:
                verify = create_tls_context(ca_file=self.ca_file)
            except OSError as error:
                raise DiscoveryError(f"the CA of the API server cannot be read from {self.ca_file}: {error}") from error
        return httpx2.AsyncClient(
            base_url=self.api_server, verify=verify, transport=self.transport, timeout=CONNECT_TIMEOUT_SECONDS
        )

    def _path(self) -> str:
        return f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"

    def _selector(self) -> dict[str, str]:
        return {"labelSelector": f"kubernetes.io/service-name={self.service}"}

    def _headers(self) -> dict[str, str]:
        """Build the request headers, rereading the token because Kubernetes rotates it."""
        try:
            token = read_file(self.token_file).decode().strip()
        except OSError as error:
            raise DiscoveryError(f"the token cannot be read from {self.token_file}: {error.strerror}") from error
        return {"Authorization": f"Bearer {token}", "Accept": "application/json"}


def make(
    context: DiscoveryContext, transport: httpx2.AsyncBaseTransport | None = None, account: Path = ACCOUNT
) -> Kubernetes:
    settings = context.settings.discovery.kubernetes
    api_server = settings.api_server or in_cluster_server(context.environ)
    if not api_server:
        hint = "outside a pod, set `discovery.kubernetes.api_server`, or use another `discovery.kind`"
        raise DiscoveryUnfit("KUBERNETES_SERVICE_HOST is not set", hint=hint)
    return Kubernetes(
        api_server.rstrip("/"),
        settings.namespace or _namespace(account),
        settings.service or context.settings.service_name,
        settings.port_name,
        context.settings.transport.listen_port or MEMBER_PORT,
        Path(settings.token_file) if settings.token_file else account / "token",
        pem_source(settings.ca_file) if settings.ca_file else account / "ca.crt",
        settings.watch_timeout,
        transport,
    )


def _namespace(account: Path) -> str:
    try:
        return read_file(account / "namespace").decode().strip()
    except OSError as error:
        hint = "set `discovery.kubernetes.namespace`, or give the pod a service account"
        raise DiscoveryUnfit(f"the namespace cannot be read from {account}: {error.strerror}", hint=hint) from error


def _is_terminated(conditions: Mapping[str, Any]) -> bool:
    """Return whether an endpoint has stopped serving. Any of its conditions may be missing or null."""
    ready = conditions.get("ready")
    serving = conditions.get("serving")
    serves = serving if serving is not None else ready if ready is not None else True
    return bool(conditions.get("terminating")) and not serves


def _api_error(status: Any, message: Any) -> Exception:
    if status == 410:
        return Gone()
    known = STATUS_HINTS.get(status) if isinstance(status, int) else None
    explanation = f": {known}" if known else ""
    return DiscoveryError(f"the API server returned {status}{explanation}: {str(message)[:200]!r}")


def _parse_object(text: bytes) -> Any:
    try:
        value = json.loads(text)
    except ValueError, RecursionError:
        value = None
    if not isinstance(value, dict):
        raise DiscoveryError(f"the API server sent a response that is not a JSON object: {text[:100]!r}")
    return value


def _resource_version(item: Mapping[str, Any]) -> str:
    return str((item.get("metadata") or {}).get("resourceVersion") or "")


def _resource_name(item: Mapping[str, Any]) -> str:
    return str((item.get("metadata") or {}).get("name") or "")
