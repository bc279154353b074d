"""The settings for signing in through an OpenID Connect provider."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from attrs import frozen

from graft.config.fields import SecretText, every, matches, setting
from graft.namespaces import NAMESPACE

DEFAULT_SCOPES: Final = ("email", "groups")

is_provider_url = matches(
    r"((https://[^\s/?#@]+|http://(localhost|127\.0\.0\.1|\[::1\])(:\d+)?)(/[^\s#]*)?)?",
    "an https URL such as https://login.example.org (http only on loopback)",
)
_is_group_grant = matches(
    rf"(operator|author|viewer)@{NAMESPACE.pattern}=.+", "ROLE@NAMESPACE=GROUP, such as author@team=developers"
)


@frozen
class OidcSettings:
    """Settings for single sign-on to the web UI."""

    issuer: str = setting("", "The provider's issuer URL. Single sign-on is disabled if empty.", check=is_provider_url)
    client_id: str = setting("", "The client id that is registered with the provider.")
    client_secret: SecretText = setting(SecretText(), "The client secret. Leave it empty for a public client.")  # noqa: RUF009 - returns an attrs field
    ca_file: str = setting(
        "", "PEM file or text of the CA that signs the provider's certificate. Defaults to the system's."
    )
    scopes: tuple[str, ...] = setting(
        DEFAULT_SCOPES,
        "The scopes to request besides `openid`. If unset, `groups` is sent only if the provider lists or needs it.",
        check=every(matches(r"[!-~]+", "a scope name")),
    )
    user_claim: str = setting(
        "email", "The claim that names the user. If it is missing, or is an unverified `email`, `sub` is used."
    )
    groups_claim: str = setting("groups", "The claim that lists the user's groups. Dots select a nested claim.")
    operator_groups: tuple[str, ...] = setting((), "The groups that have the `operator` role.")
    author_groups: tuple[str, ...] = setting((), "The groups that have the `author` role.")
    viewer_groups: tuple[str, ...] = setting((), "The groups that have the `viewer` role. `*` matches every user.")
    grants: tuple[str, ...] = setting(
        (), "Roles in namespaces, each as `ROLE@NAMESPACE=GROUP`.", check=every(_is_group_grant)
    )

    def roles_for(self, groups: Collection[str]) -> frozenset[str]:
        """Return the grants of a user who is in `groups`."""
        return frozenset(grant for grant, group in self._group_grants() if group == "*" or group in groups)

    def names_groups(self) -> bool:
        """Return whether any grant depends on the user's groups."""
        return any(group != "*" for _, group in self._group_grants())

    def _group_grants(self) -> list[tuple[str, str]]:
        grants = {"operator": self.operator_groups, "author": self.author_groups, "viewer": self.viewer_groups}
        pairs = [(role, group) for role, granted in grants.items() for group in granted]
        return pairs + [entry.partition("=")[::2] for entry in self.grants]
