"""Auditing of HTTP requests, by the gRPC method whose roles apply to their route."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs

from graft.observability.audit import CALLED, AuditRecord
from graft.service.audit.requests import AUDITED, AuditedRequest
from graft.service.audit.trail import AuditTrail
from graft.web.routing import Call, Route


def is_audited(route: Route) -> bool:
    return route.method != "GET" and route.rule in AUDITED


async def call_handler(route: Route, call: Call, arguments: Mapping[str, Any]) -> Any:
    """Call a route's handler, and record that on a member. `graft ui` leaves it to the member that it calls."""
    if not (isinstance(call.audit, AuditTrail) and is_audited(route)):
        return await route.handler(**arguments)
    caller, text = call.caller, f"{route.method} {route.path}"
    roles = tuple(sorted(caller.roles))
    record = AuditRecord(CALLED, text, call.address, caller.user, roles, route.rule, namespace=caller.namespace)
    audited = AuditedRequest(call.audit, record)
    audited.describe(arguments)
    audited.describe(_fields(arguments.get("body")))
    async with audited:
        result = await route.handler(**arguments)
        audited.describe(fields := _fields(result))
        audited.failed_targets = [failure.run_id for failure in fields.get("failed", ())]
        return result


def _fields(record: Any) -> Mapping[str, Any]:
    return attrs.asdict(record, recurse=False) if attrs.has(type(record)) else {}
