"""Support for AWS profiles, which `obstore` does not read. Keys are reloaded to pick up rotated ones."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from configparser import ConfigParser, Error
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from graft.errors import UsageError

if TYPE_CHECKING:
    from obstore.store import S3Credential

log = logging.getLogger("graft.blobs")

REFRESH_INTERVAL: Final = timedelta(minutes=15)
OVERRIDING_VARIABLES: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)
UNSUPPORTED_SETTINGS: Final = ("role_arn", "sso_session", "sso_start_url", "login_session", "credential_process")
FILE: Final = "~/.aws/credentials"
CONFIG_FILE: Final = "~/.aws/config"
_HINT: Final = "set AWS_PROFILE to a profile with keys, or set the variables from `aws configure export-credentials`"


def aws_options(environment: Mapping[str, str] = os.environ) -> dict[str, Any]:
    """Return the arguments for an S3 store that the profile adds to the environment. Raises UsageError."""
    options: dict[str, Any] = {}
    if provider := aws_credentials(environment):
        options["credential_provider"] = provider
    try:
        profile = _Profile(environment).settings()
    except UsageError:  # the environment has the credentials, or `aws_credentials` would have raised
        return options
    if profile.get("region") and not (environment.get("AWS_REGION") or environment.get("AWS_DEFAULT_REGION")):
        options["region"] = profile["region"]
    has_endpoint = any(environment.get(f"AWS_ENDPOINT{suffix}") for suffix in ("", "_URL", "_URL_S3"))
    if provider and profile.get("endpoint_url") and not has_endpoint:  # other credentials are for another service
        options["endpoint"] = profile["endpoint_url"]
    return options


def aws_credentials(environment: Mapping[str, str] = os.environ) -> Callable[[], S3Credential] | None:
    """Return a provider of the profile's keys, or None to use the environment or the machine's role.

    Raises UsageError if `AWS_PROFILE` selects a profile that cannot be used.
    """
    if any(environment.get(name) for name in OVERRIDING_VARIABLES):
        return None
    profile = _Profile(environment)
    settings = profile.settings()
    has_keys = "aws_access_key_id" in settings
    if unsupported := [name for name in UNSUPPORTED_SETTINGS if name in settings]:
        problem = f"the AWS profile {profile.name} has `{unsupported[0]}`, which Graft does not support"
        if profile.is_selected and not has_keys:
            raise UsageError(problem, hint=_HINT)
        log.warning("%s, so it uses %s; %s", problem, "the profile's keys" if has_keys else "the machine's role", _HINT)
    if not has_keys and (profile.config or not profile.is_selected):
        return None
    profile.read_keys()
    return profile.read_keys


class _Profile:
    """The profile that `AWS_PROFILE` selects, or the default one."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self.name, self.is_selected = environment.get("AWS_PROFILE") or "default", bool(environment.get("AWS_PROFILE"))
        self._file = os.path.expanduser(environment.get("AWS_SHARED_CREDENTIALS_FILE") or FILE)
        self._config_file = os.path.expanduser(environment.get("AWS_CONFIG_FILE") or CONFIG_FILE)
        self.config: dict[str, str] = {}

    def settings(self) -> dict[str, str]:
        """Read both files. The credentials file takes precedence."""
        section = _read_sections(self._file).get(self.name, {})
        try:
            sections = _read_sections(self._config_file)
        except UsageError as error:
            if self.is_selected and not section:
                raise
            log.warning("%s, so it is ignored", error.message)
            sections = {}
        self.config = sections.get(f"profile {self.name}") or {}
        if self.name == "default":
            self.config = sections.get("default", {}) | self.config
        if "aws_access_key_id" in section:
            self.config.pop("aws_session_token", None)  # it belongs to other keys
        return self.config | section

    def read_keys(self) -> S3Credential:
        settings = self.settings()
        try:
            return {
                "access_key_id": settings["aws_access_key_id"],
                "secret_access_key": settings["aws_secret_access_key"],
                "token": settings.get("aws_session_token"),
                "expires_at": datetime.now(UTC) + REFRESH_INTERVAL,
            }
        except KeyError:
            message = f"{self._file} has no keys for profile {self.name}"
            raise UsageError(message, hint=f"add them there or to {self._config_file}, or unset AWS_PROFILE") from None


def _read_sections(file: str) -> dict[str, dict[str, str]]:
    """Return the sections of an INI file, or none if it is missing. `[profile "a"]` is the same as `[profile a]`."""
    parser = ConfigParser(interpolation=None)
    try:
        if os.path.isfile(file):
            parser.read(file, encoding="utf-8-sig")
    except (Error, UnicodeDecodeError):  # their messages may quote a line
        raise UsageError(f"{file} is not a valid INI file") from None
    return {" ".join(name.replace('"', "").split()): dict(parser[name]) for name in parser.sections()}
