"""The method table derived from `graft.proto`: message types, streaming and permissions.

The server, the client and docs/reference/roles.md all use this table. Methods that are not listed cannot be called.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import frozen
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from graft.namespaces import DEFAULT_NAMESPACE
from graft.security.grants import grant_in, granted_namespaces, role_of, roles_in
from graft.security.roles import CALLERS, ROLES, USER_ROLES
from graft.transport.headers import PACKAGE
from graft.transport.proto import graft_pb2


@frozen
class Method:
    """An RPC method. `request` and `reply` are protobuf message classes."""

    service: str
    name: str
    request: type
    reply: type
    client_streaming: bool
    server_streaming: bool
    callers: frozenset[str]  # roles
    mutates: bool
    is_incompressible: bool  # its messages are never compressed
    is_concurrent: bool  # streamed requests are handled concurrently, and replies may be out of order
    package: str = PACKAGE

    @property
    def full_name(self) -> str:
        return f"{self.service}/{self.name}"


def _describe_method(descriptor: MethodDescriptor) -> Method:
    rule: Any = descriptor.GetOptions().Extensions[graft_pb2.rule]
    return Method(
        service=descriptor.containing_service.name,
        name=descriptor.name,
        request=GetMessageClass(descriptor.input_type),
        reply=GetMessageClass(descriptor.output_type),
        client_streaming=descriptor.client_streaming,
        server_streaming=descriptor.server_streaming,
        callers=CALLERS[graft_pb2.Callers.Name(rule.callers)],
        mutates=rule.changes,
        is_incompressible=rule.dense,
        is_concurrent=rule.each,
    )


METHODS: Final[dict[str, Method]] = {
    f"{service.name}/{descriptor.name}": _describe_method(descriptor)
    for service in graft_pb2.DESCRIPTOR.services_by_name.values()
    for descriptor in service.methods
}
STANDARD_METHODS: Final = ("Health/Check", "Health/Watch", "ServerReflection/ServerReflectionInfo")
"""Standard read-only gRPC methods, open to every role."""
DISCOVERY_METHODS: Final = frozenset({*STANDARD_METHODS, "Cluster/Status", "Cluster/Members"})
"""The methods that clients need to find members, which a role in any namespace permits."""
TOKEN_METHODS: Final = frozenset(
    f"Workflows/{name}" for name in ("Tokens", "CreateToken", "RevokeTokens", "ResumeTokens")
)
"""The only methods that distinguish a namespace's operator from its authors."""
LARGE_FILE: Final = "File"
"""A pseudo-method for authorizing `file_stream` transfers."""


def allowed_roles(method: str) -> frozenset[str]:
    """Return the roles that may call `method`, such as `Workflows/Start`."""
    if method in STANDARD_METHODS:
        return CALLERS["READERS"]
    if method == LARGE_FILE:
        return CALLERS["MEMBERS"]
    return METHODS[method].callers if method in METHODS else CALLERS["NOBODY"]


def is_namespaced(method: str) -> bool:
    """Return whether a method acts on one namespace. An operator's method acts on the cluster unless it is listed."""
    return method in TOKEN_METHODS or (method.startswith("Workflows/") and "author" in allowed_roles(method))


def may_call(method: str, grants: frozenset[str], namespace: str = DEFAULT_NAMESPACE) -> bool:
    """Return whether `grants` permit a call of `method` in `namespace`."""
    allowed = allowed_roles(method)
    if method in TOKEN_METHODS and grant_in(namespace, "operator") in grants:
        return True
    if is_namespaced(method):
        return not allowed.isdisjoint(roles_in(grants, namespace))
    return not allowed.isdisjoint(map(role_of, grants) if method in DISCOVERY_METHODS else grants)


def describe_requirement(method: str, grants: frozenset[str], namespace: str) -> str:
    """Describe the least role that a denied caller needs. Namespaces are mentioned only to those who use them."""
    role = next((role for role in reversed(USER_ROLES) if role in allowed_roles(method)), "member")
    if namespace == DEFAULT_NAMESPACE and grants <= ROLES:
        return f"the role {role}"
    if not is_namespaced(method):
        return f"the role {role} for the whole cluster"
    usable = [other for other in granted_namespaces(grants) if may_call(method, grants, other)]
    hint = f"; did you mean to select the namespace {' or '.join(usable)}?" if usable else ""
    grant = grant_in(namespace, role)
    return f"the role {grant}{f' in the namespace {namespace}' if grant == role else ''}{hint}"
