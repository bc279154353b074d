"""A mock of the shop's services, which prints each request."""


def post(action: str, subject: str, key: str) -> None:
    """Perform an action. A real service would ignore a repeated idempotency `key`."""
    if (action, subject) == ("ship", "anvil"):
        raise ValueError("too heavy to ship")
    print(action, subject, key)
