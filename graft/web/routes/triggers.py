"""Webhook deliveries. The trigger's own secret authenticates them, so they need no role."""

from __future__ import annotations

import trio

from graft.errors import Denied
from graft.observability.audit import RepeatFilter
from graft.service.audit.webhooks import audit_trigger, webhook_record
from graft.service.triggers.firing import Firing
from graft.service.triggers.webhooks import Delivery
from graft.web.backend import ANONYMOUS
from graft.web.problems import HttpError, not_found
from graft.web.routing import PUBLIC, Call, Route, WebhookLimit


async def deliver_webhook(call: Call, name: str, trigger: str, body: bytes) -> Firing:
    """Deliver an event to a webhook trigger, with the trigger's token or signature.

    The response is sent once the outcome is durable. Repeating a delivery id starts no second run.
    """
    request, max_bytes = call.request, call.shared(WebhookLimit).body_bytes
    delivery = Delivery(name, trigger, body, dict(request.headers), dict(request.query_params), max_bytes)
    async with call.backend.reading(ANONYMOUS) as service:
        deliver = getattr(service, "deliver_webhook", None)  # only a member's own service has it
        if deliver is None:
            raise not_found("`graft ui` does not receive webhooks", hint="use `graft serve` with `web.listen`")
        try:
            return await audit_trigger(call.audit, call.address, name, lambda: deliver(delivery))
        except Denied as error:
            if not call.shared(RepeatFilter).is_repeat(("webhook", call.address), trio.current_time()):
                call.audit(webhook_record(error.reason, error.message, call.address, name))
            raise HttpError(401, "invalid_webhook", error.message) from None


ROUTES = (Route("POST", "/flows/{name}/triggers/{trigger}", deliver_webhook, PUBLIC, max_body_bytes=None),)
