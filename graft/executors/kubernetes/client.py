"""A client for the few namespaced Kubernetes resources that the executor uses."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import httpx2
import msgspec
import trio

from graft.executors.interface import Unavailable, parsing
from graft.executors.kubernetes.credentials import Credentials, create_client_context, load_credentials
from graft.executors.kubernetes.kubeconfig import Connection
from graft.platform.kubernetes_api import CONNECT_TIMEOUT_SECONDS, CONNECTION_ERRORS, error_message

TIMEOUT = httpx2.Timeout(60.0, connect=CONNECT_TIMEOUT_SECONDS)
RESPONSE = "the response of the Kubernetes API server"


class ApiError(Unavailable):
    """An error response. Unless the caller knows better, it proves nothing about a job."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(f"the Kubernetes API server returned {code}: {message[:1000]}")
        self.code = code
        self.already_exists = code == 409 and "already exists" in message  # contention on a quota is also a 409


class ApiClient:
    """Authenticated requests in one namespace. A path is a resource and an optional name, such as `jobs/NAME`."""

    def __init__(self, connection: Connection, environ: Mapping[str, str]) -> None:
        self.namespace = connection.namespace
        self._connection = connection
        self._environ = environ
        self._credentials: Credentials | None = None
        self._credentials_lock = trio.Lock()
        self._pools: dict[str, httpx2.AsyncClient] = {}  # by client certificate, to which a connection is bound

    async def aclose(self) -> None:
        with trio.move_on_after(CONNECT_TIMEOUT_SECONDS, shield=True):
            for pool in self._pools.values():
                await pool.aclose()

    async def request(self, method: str, path: str, body: object = None, **params: str) -> dict[str, Any]:
        """Send a request and return the response's object. Raises ApiError or Unavailable."""
        async with self._open(method, path, body, params) as response:
            content = await response.aread()
        try:
            result = msgspec.json.decode(content)
        except ValueError, RecursionError:
            result = None
        if not isinstance(result, dict) or "metadata" not in result:
            raise Unavailable(f"{self._connection.cluster.server} sent a response that is not a Kubernetes object")
        return result

    async def list_items(self, resource: str, **params: str) -> tuple[list[dict[str, Any]], str]:
        """Return the objects of a resource, and the version of that list. Raises ApiError or Unavailable."""
        listed = await self.request("GET", resource, **params)
        with parsing(RESPONSE):
            return msgspec.convert(listed["items"], list[dict[str, Any]]), listed["metadata"]["resourceVersion"]

    async def wait_for_event(self, path: str, **params: str) -> None:
        """Watch a resource until the server sends anything, even an ERROR event, or ends the watch."""
        with trio.CancelScope() as scope:
            async with self._open("GET", path, None, {"watch": "1", **params}) as response:
                async for _ in response.aiter_bytes():
                    scope.cancel()  # unlike `break`, this unwinds the HTTP client's nested generators

    @asynccontextmanager
    async def _open(
        self, method: str, path: str, body: object, params: dict[str, str]
    ) -> AsyncIterator[httpx2.Response]:
        cluster = self._connection.cluster
        group = "apis/batch/v1" if path.startswith("jobs") else "api/v1"
        url = f"{cluster.server.rstrip('/')}/{group}/namespaces/{self.namespace}/{path}"
        content = None if body is None else json.dumps(body)
        extensions = {"sni_hostname": cluster.tls_server_name} if cluster.tls_server_name else {}
        try:
            for is_retry in (False, True):
                credentials = await self._current_credentials()
                headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
                if credentials.token:
                    headers["Authorization"] = f"Bearer {credentials.token}"
                async with self._pool(credentials).stream(
                    method, url, params=params, content=content, headers=headers, extensions=extensions
                ) as response:
                    if response.is_success:
                        yield response
                        return
                    if response.status_code == 401 and self._credentials is credentials:
                        self._credentials = None
                    if response.status_code != 401 or is_retry:
                        raise ApiError(response.status_code, error_message(await response.aread()))
        except CONNECTION_ERRORS as error:
            detail = _describe(error) or type(error).__name__
            raise Unavailable(f"cannot reach the Kubernetes API server {cluster.server}: {detail}") from error

    async def _current_credentials(self) -> Credentials:
        async with self._credentials_lock:
            if self._credentials is None or self._credentials.expired:
                self._credentials = await load_credentials(self._connection, self._environ)
            return self._credentials

    def _pool(self, credentials: Credentials) -> httpx2.AsyncClient:
        cluster, certificate = self._connection.cluster, credentials.client_certificate_data
        if certificate not in self._pools:
            context, proxy = create_client_context(cluster, credentials), cluster.proxy_url or None
            try:
                self._pools[certificate] = httpx2.AsyncClient(verify=context, proxy=proxy, timeout=TIMEOUT)
            except ValueError as error:
                raise Unavailable(f"cannot use the proxy for {cluster.server}: {error}") from error
        return self._pools[certificate]


def _describe(error: BaseException | None) -> str:
    """Return the first message in a chain of exceptions. The wrappers around a TLS failure have none."""
    return "" if error is None else str(error) or _describe(error.__cause__ or error.__context__)
