"""A script that sends one notification. It reads JSON from standard input, so that `ps` cannot show the URL."""

from __future__ import annotations

import json
import logging
import sys

UNDELIVERED, NOT_INSTALLED, INVALID = 1, 3, 4  # exit codes


def main() -> int:
    request = json.load(sys.stdin.buffer)
    logging.basicConfig(level=logging.WARNING, format="%(message)s")
    try:
        import apprise
    except ImportError:
        return NOT_INSTALLED
    services = apprise.Apprise(asset=apprise.AppriseAsset(app_id="Graft", app_desc="Graft"))
    if not services.add(request["url"]):
        return INVALID
    # Naming the format makes Apprise escape the body for services that expect markup.
    is_sent = services.notify(request["body"], request["title"], request["level"], apprise.NotifyFormat.TEXT)
    return 0 if is_sent else UNDELIVERED


if __name__ == "__main__":
    sys.exit(main())
