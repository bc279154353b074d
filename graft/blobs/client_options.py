"""HTTP client options for `obstore`.

Passing any option makes `obstore` discard those that it read from the environment (`AWS_PROXY_URL`, …), so they are
read again here.
"""

from __future__ import annotations

import os
from typing import Final

TIMEOUT: Final = "5m"  # per request; the default of 30 s is too short for parallel parts on a slow link
PREFIXES: Final = {"s3": "AWS", "gs": "GOOGLE", "az": "AZURE"}
OPTIONS: Final = (
    *("allow_http", "allow_invalid_certificates", "default_content_type", "randomize_addresses", "user_agent"),
    *("timeout", "connect_timeout", "read_timeout", "pool_idle_timeout", "pool_max_idle_per_host"),
    *("proxy_url", "proxy_ca_certificate", "proxy_excludes", "http1_only", "http2_only", "http2_max_frame_size"),
    *("http2_keep_alive_interval", "http2_keep_alive_timeout", "http2_keep_alive_while_idle"),
)


def client_options(url: str, endpoint: str = "") -> dict[str, str] | None:
    """Return the options for the store at `url`: Graft's defaults, overridden by the environment."""
    prefix = PREFIXES.get(url.partition(":")[0])
    if prefix is None:
        return None
    options = {"timeout": TIMEOUT}
    endpoints = (os.environ.get(f"{prefix}_ENDPOINT{suffix}", "") for suffix in ("", "_URL", "_URL_S3"))
    if any(address.startswith("http://") for address in (endpoint, *endpoints)):
        options["allow_http"] = "true"
    return options | {name: value for name in OPTIONS if (value := os.environ.get(f"{prefix}_{name.upper()}"))}
