"""Webhooks: `POST /answer/RUN/PATH/TOKEN` delivers a signal to a waiting step.

The token authenticates the run and path with `security.secrets_key`, so it is unguessable, needs no storage and works
on every member. It is valid for that one step only. A request without a valid token cannot even tell whether the run
exists.
"""

from __future__ import annotations

import logging
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, unquote

import msgspec
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from graft.config.settings import WebhookSettings
from graft.errors import ExpressionError, GraftError, Rejected, RunConflict, UnknownRun, UsageError
from graft.member.cluster.member import ClusterMember, ClusterRuns
from graft.observability.audit import Audit, AuditRecord, RepeatFilter, count_unrecorded_denial
from graft.plan.nesting import MAX_JSON_DEPTH, nests_deeper
from graft.security.encryption import ENCRYPTED_KEY, SecretCipher
from graft.security.https import HttpsSecurity
from graft.service.audit.webhooks import audit_signal
from graft.transport.http.limits import HttpLimits
from graft.transport.http.requests import text_response
from graft.transport.http.server import open_http

log = logging.getLogger("graft.server")

ROOT: Final = "answer"
MAX_BODY_BYTES: Final = 1 << 20
STATUSES: Final[tuple[tuple[type[GraftError], HTTPStatus], ...]] = (
    (UnknownRun, HTTPStatus.NOT_FOUND),
    (RunConflict, HTTPStatus.CONFLICT),
    (UsageError, HTTPStatus.BAD_REQUEST),
    (Rejected, HTTPStatus.SERVICE_UNAVAILABLE),  # retryable
)
NOT_FOUND: Final = text_response("not found\n", HTTPStatus.NOT_FOUND)


@asynccontextmanager
async def open_webhooks(
    settings: WebhookSettings, member: ClusterMember, audit: Audit, https: HttpsSecurity | None = None
) -> AsyncIterator[tuple[str, ...]]:
    """Serve webhooks, and yield the bound addresses."""
    async with open_http(settings.listen, "webhooks.listen") as listener:
        scheme = "http" if https is None else "https"
        address = settings.address or f"{scheme}://{listener.addresses[0]}"
        webhooks = Webhooks(member.runs, member.host.values.cipher, address, audit)
        member.runs.address_of = webhooks.url_for
        listener.serve(webhooks, HttpLimits(body_bytes=MAX_BODY_BYTES), None if https is None else https.current)
        yield listener.addresses


class Webhooks:
    """A member's webhook handler. `address` is the public base URL, such as `https://hooks.example.org`."""

    def __init__(self, runs: ClusterRuns, cipher: SecretCipher, address: str, audit: Audit) -> None:
        self._runs, self._cipher, self.address, self._audit = runs, cipher, address, audit
        self._repeats = RepeatFilter()

    def url_for(self, run_id: str, path: str) -> str:
        token = (
            self._cipher.encrypt(ROOT, _token_context(run_id, path))[ENCRYPTED_KEY].translate(_TO_URL_SAFE).rstrip("=")
        )
        return f"{self.address.rstrip('/')}/{ROOT}/{quote(run_id, safe='')}/{quote(path, safe='')}/{token}"

    def _is_valid_token(self, run_id: str, path: str, token: str) -> bool:
        ciphertext = token.translate(_FROM_URL_SAFE) + "=" * (-len(token) % 4)
        try:
            return bool(self._cipher.decrypt({ENCRYPTED_KEY: ciphertext}, _token_context(run_id, path)) == ROOT)
        except ExpressionError, ValueError:
            return False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        body = (await receive())["body"]  # the server has buffered it
        response = await self._respond(scope["method"], scope["raw_path"].decode(), scope["client"][0], body)
        await response(scope, receive, send)

    async def _respond(self, method: str, target: str, address: str, body: bytes) -> Response:
        if len(body) > MAX_BODY_BYTES:
            return text_response(f"the body exceeds {MAX_BODY_BYTES} bytes\n", HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        parts = target.split("/")
        if len(parts) != 5 or parts[:2] != ["", ROOT]:
            return NOT_FOUND
        run_id, path, token = unquote(parts[2]), unquote(parts[3]), parts[4]
        if not self._is_valid_token(run_id, path, token):
            if not self._repeats.is_repeat(address, time.monotonic()):
                text = "webhook request with an invalid token"
                self._audit(AuditRecord("token", text, address, method="webhook"))
            else:
                count_unrecorded_denial(self._audit)
            return NOT_FOUND
        if method != "POST":
            return text_response("method not allowed; use POST\n", HTTPStatus.METHOD_NOT_ALLOWED, allow="POST")
        try:
            await self._runs.fresh()
            data = _parse_body(body)
            self._runs.check_signal(run_id, path, data)  # so that a used URL cannot flood the audit log
            send = partial(self._runs.answer_signal, run_id, path, data, by="a webhook")
            await audit_signal(self._audit, address, run_id, path, send)
        except GraftError as error:
            status = next((code for kind, code in STATUSES if isinstance(error, kind)), None)
            if status is None:
                log.error("the webhook for %s/%s failed: %s", run_id, path, error.message)
            return text_response(f"{error.message}\n", status or HTTPStatus.INTERNAL_SERVER_ERROR)
        return text_response("ok\n")


_TO_URL_SAFE, _FROM_URL_SAFE = str.maketrans("+/", "-_"), str.maketrans("-_", "+/")


def _token_context(run_id: str, path: str) -> str:
    return f"{ROOT} to {run_id}/{path}"  # run ids have no spaces, so this cannot collide with a secret param


def _parse_body(body: bytes) -> object:
    """Parse the JSON body, if any. Raises UsageError."""
    if not body.strip():
        return None
    if nests_deeper(body, MAX_JSON_DEPTH):
        raise UsageError(f"the body nests deeper than {MAX_JSON_DEPTH} levels")
    try:
        return msgspec.json.decode(body)
    except ValueError as error:
        raise UsageError(f"the body is not JSON: {error}") from None
