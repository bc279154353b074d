"""Webhook deliveries. The trigger's own secret authenticates them, so they need no role."""

from __future__ import annotations

from typing import Final

import trio
from starlette.responses import Response

from graft.errors import GraftError, Rejected
from graft.observability.audit import RepeatFilter, count_unrecorded_denial
from graft.service.audit.trail import AuditTrail
from graft.service.audit.webhooks import audit_trigger, webhook_record
from graft.service.triggers.firing import Firing
from graft.service.triggers.webhooks import Acknowledgement, Delivery, Unauthenticated, UrlCheck
from graft.web.backend import ANONYMOUS
from graft.web.problems import HttpError, not_found
from graft.web.responses import json_response
from graft.web.routing import PUBLIC, Call, Route, WebhookLimit

MAX_LOGGED_NAME_LENGTH: Final = 200


async def deliver_webhook(call: Call, name: str, trigger: str, body: bytes) -> Response:
    """Deliver an event to a webhook trigger, with the trigger's token or signature.

    The response is sent once the outcome is durable. Repeating a delivery id starts no second run. A sender's URL check
    gets the response that its protocol prescribes instead.
    """
    request, max_bytes = call.request, call.shared(WebhookLimit).body_bytes
    delivery = Delivery(name, trigger, body, dict(request.headers), request.query_params.multi_items(), max_bytes)
    async with call.backend.reading(ANONYMOUS) as service:
        deliver = getattr(service, "deliver_webhook", None)  # only a member's own service has it
        if deliver is None:
            raise not_found("`graft ui` does not receive webhooks", hint="use `graft serve` with `web.listen`")
        try:
            firing = await audit_trigger(call.audit, call.address, name, lambda: deliver(delivery))
        except Unauthenticated as error:
            _log_rejection(call, delivery, error)
            raise _for_sender(error) from None
    if isinstance(firing, Acknowledgement):
        return Response()
    if not isinstance(firing, UrlCheck):
        return json_response(firing)
    response = json_response(firing.body)
    response.headers.update(firing.headers)
    return response


def _log_rejection(call: Call, delivery: Delivery, error: Unauthenticated) -> None:
    """Log each webhook and cause once a minute. Anyone can get here, so the record is not replicated."""
    count_unrecorded_denial(call.audit)
    key = ("webhook", delivery.flow, delivery.trigger, error.cause) if error.cause else "unknown webhook"
    if call.shared(RepeatFilter).is_repeat(key, trio.current_time()):
        return
    flow, trigger = delivery.flow[:MAX_LOGGED_NAME_LENGTH], delivery.trigger[:MAX_LOGGED_NAME_LENGTH]
    cause = error.cause or "there is no such webhook"
    text = f"delivery from {call.address} to the trigger {trigger!r} of the flow {flow!r}: {cause}"
    audit = call.audit.local if isinstance(call.audit, AuditTrail) else call.audit
    audit(webhook_record(error.reason, text, call.address, flow))


def _for_sender(error: Unauthenticated) -> GraftError:
    if error.reason == "token":
        return HttpError(401, "invalid_webhook", error.message)
    return Rejected(error.message, reason=error.reason, hint=error.hint)


ROUTES = (
    Route("POST", "/flows/{name}/triggers/{trigger}", deliver_webhook, PUBLIC, schema=Firing, max_body_bytes=None),
)
