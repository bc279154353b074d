"""The token methods of `graft.Client`."""

from __future__ import annotations

from collections.abc import Sequence

from graft.api.access import DEFAULT_LIFETIME_SECONDS, IssuedToken, TokenView, generate_secret, token_id
from graft.api.wire import unpack
from graft.client.asyncio_support import supports_asyncio
from graft.client.cluster import ClusterClient
from graft.transport.proto import graft_pb2 as pb


@supports_asyncio
class TokenClient(ClusterClient):
    """Management of the credentials of the HTTP API, which requires the operator role."""

    async def tokens(self) -> Sequence[TokenView]:
        """List the valid API tokens and browser sessions, oldest first."""
        reply = await self._call("Workflows", "Tokens", pb.TokensRequest(read=self._call.consistency(False)))
        return tuple(unpack(TokenView, token) for token in reply.tokens)

    async def create_token(
        self, name: str, roles: Sequence[str], lifetime_seconds: float = DEFAULT_LIFETIME_SECONDS
    ) -> IssuedToken:
        """Create an API token, and return it with its `secret`. Only the secret's hash is sent to the cluster.

        Args:
            name: Its holder acts as the user `token:NAME`. Several tokens can share a name.
            roles: One or more of `operator`, `author` and `viewer`, each optionally followed by `@NAMESPACE`.
            lifetime_seconds: How long it is valid, up to 366 days.
        """
        secret = generate_secret()
        request = pb.CreateTokenRequest(id=token_id(secret), name=name, roles=roles, lifetime_seconds=lifetime_seconds)
        return IssuedToken(unpack(TokenView, await self._call("Workflows", "CreateToken", request)), secret)

    async def revoke_tokens(self, ids: Sequence[str]) -> None:
        """Revoke tokens or sessions, and the sessions that were opened with them. Unknown ids are ignored."""
        await self._call("Workflows", "RevokeTokens", pb.RevokeTokensRequest(ids=ids))
