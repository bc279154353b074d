"""A mock of a billing service, which prints each request."""


class Declined(Exception):
    """The customer's card was declined."""


def post(action: str, subject: str, key: str) -> None:
    """Perform an action. A real service would ignore a repeated idempotency `key`."""
    if action == "charge" and subject.endswith("/2"):
        raise Declined(subject)
    print(action, subject, key)
