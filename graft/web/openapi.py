"""The OpenAPI 3.1 document of the route table. `python -m graft.web.openapi` prints it."""

from __future__ import annotations

import inspect
import json
import sys
from collections.abc import Iterator
from types import NoneType
from typing import Any, Final

import attrs
import msgspec
from starlette.responses import Response

from graft.transport.methods import allowed_roles
from graft.web import idempotency
from graft.web.problems import PROBLEM_JSON, Problem
from graft.web.routing import JSON, NAMESPACE_PARAMETER, PREFIX, PUBLIC, Parameter, Route, all_routes

Schema = dict[str, Any]
REFERENCE: Final = "#/components/schemas/{name}"
DESCRIPTION: Final = "Timestamps are Unix time in milliseconds. Errors are problem details (RFC 9457)."
IDEMPOTENCY_KEY: Final = {
    "name": idempotency.HEADER,
    "in": "header",
    "description": "A unique value, such as a UUID. A request that repeats it has no further effect.",
    "schema": {"type": "string", "pattern": idempotency.KEY_PATTERN},
}


def build_document() -> Schema:
    builder = _Builder()
    paths: dict[str, Schema] = {}
    for route in all_routes():
        paths.setdefault(PREFIX + route.path, {})[route.method.lower()] = builder.operation(route)
    return {
        "openapi": "3.1.0",
        "info": {"title": "Graft HTTP API", "version": "1", "description": DESCRIPTION},
        "paths": paths,
        "components": {
            "schemas": dict(sorted(builder.schemas.items())),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


class _Builder:
    """A builder of operations, which collects the named schemas that they refer to."""

    def __init__(self) -> None:
        self.schemas: dict[str, Schema] = {}

    def operation(self, route: Route) -> Schema:
        summary, _, description = (inspect.getdoc(route.handler) or "").partition("\n\n")
        problem = {"description": "An error", "content": {PROBLEM_JSON: {"schema": self._schema(Problem)}}}
        operation: Schema = {
            "operationId": route.name,
            "tags": [route.path.split("/")[1].removesuffix(".json")],
            "summary": summary,
            "description": description,
            "security": [] if route.rule == PUBLIC else [{"token": []}],
            "x-roles": sorted(allowed_roles(route.rule)),
            "parameters": [self._parameter(parameter) for parameter in route.parameters],
            "responses": self._success(route) | {"default": problem},
        }
        if route.accepts_namespace:
            operation["parameters"].append(self._parameter(NAMESPACE_PARAMETER))
        if route.accepts_idempotency_key or route.hints.get("body") is bytes:  # a webhook's default delivery id
            operation["parameters"].append(IDEMPOTENCY_KEY)
        if record := route.hints.get("body"):
            schema = {} if record is bytes else self._schema(record, is_request=True)
            is_required = attrs.has(record) and any(field.default is attrs.NOTHING for field in attrs.fields(record))
            operation["requestBody"] = {"required": is_required, "content": {JSON: {"schema": schema}}}
        return operation

    def _parameter(self, parameter: Parameter) -> Schema:
        schema = self._schema(parameter.type, is_request=True)
        if len(options := [option for option in schema.get("anyOf", ()) if option != {"type": "null"}]) == 1:
            del schema["anyOf"]  # None means that the parameter is omitted
            schema |= options[0]
        if not parameter.is_required and parameter.default:
            schema["default"] = parameter.default
        if (parameter.name, parameter.location) == ("run_id", "path"):
            schema.setdefault("description", "The id of a run, or `@NAME` for the run that an alias names.")
        described = {"description": schema.pop("description")} if "description" in schema else {}
        return {
            "name": parameter.name,
            "in": parameter.location,
            "required": parameter.is_required,
            "schema": schema,
        } | described

    def _success(self, route: Route) -> Schema:
        record = route.schema or route.hints["return"]
        if record is NoneType or route.status == 204:
            return {"204": {"description": "Success"}}
        if route.status >= 300:
            return {str(route.status): {"description": "A redirect"}}
        is_opaque = inspect.isclass(record) and issubclass(record, Response)
        schema = {} if is_opaque else self._schema(record)
        if route.media_type == JSON:
            content = {"schema": schema}
        elif route.media_type.startswith("text/"):  # the record is in each event of a stream, and is not the body
            content = {"schema": {"type": "string"}} | ({"x-event-schema": schema} if schema else {})
        else:
            content = {"schema": {"type": "string", "format": "binary"}}
        return {str(route.status): {"description": "Success", "content": {route.media_type: content}}}

    def _schema(self, record: Any, *, is_request: bool = False) -> Schema:
        (schema,), components = msgspec.json.schema_components([record], ref_template=REFERENCE)
        for part in (schema, *components.values()):
            _complete_arrays(part)
        omitted = set(_unset_fields(msgspec.inspect.type_info(record), set()))
        for name, component in components.items():
            if "properties" in component and is_request:
                component["additionalProperties"] = False
            elif "properties" in component:
                # A response also has the fields that hold their defaults.
                component["required"] = [key for key in component["properties"] if (name, key) not in omitted]
            if self.schemas.setdefault(name, component) != component:
                raise TypeError(
                    f"two records of the HTTP API are named {name}, or one is both a request and a response"
                )
        return schema


def _unset_fields(info: object, visited: set[type]) -> Iterator[tuple[str, str]]:
    """Yield the record's name and the field's for each field within a type that defaults to UNSET, which JSON omits."""
    if isinstance(info, msgspec.inspect.DataclassType | msgspec.inspect.StructType):
        if info.cls in visited:
            return
        visited.add(info.cls)
        for field in info.fields:
            if not field.required and field.default is field.default_factory is msgspec.NODEFAULT:
                yield info.cls.__name__, field.encode_name
    if isinstance(info, msgspec.Struct):
        info = msgspec.structs.astuple(info)
    if isinstance(info, tuple):
        for child in info:
            yield from _unset_fields(child, visited)


def _complete_arrays(schema: Schema) -> None:
    """Give every array `items`. JSON Schema makes that optional, but client generators require it."""
    if schema.get("type") == "array" and "prefixItems" not in schema:
        schema.setdefault("items", {})
    nested = [schema.get("items"), schema.get("additionalProperties"), *schema.get("properties", {}).values()]
    for child in (*nested, *schema.get("anyOf", ()), *schema.get("prefixItems", ())):
        if isinstance(child, dict):
            _complete_arrays(child)


if __name__ == "__main__":
    sys.stdout.write(json.dumps(build_document(), indent=2) + "\n")
