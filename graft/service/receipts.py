"""Storage of the receipts for idempotency keys."""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from graft.engine.commands import SaveReceipt
from graft.engine.driver.host import Host
from graft.errors import Rejected, UsageError
from graft.namespaces import qualify

if TYPE_CHECKING:
    from graft.api.access import Receipt

MAX_ID_CHARS: Final = 64


class Receipts:
    """The receipt operations of one member."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def save(self, key: str, receipt: Receipt, *, release: bool, by: str, namespace: str) -> Receipt:
        """Implement `Service.save_receipt`. Keys are separate for each caller and namespace, and stored as hashes."""
        from graft.api.access import MAX_RESPONSE_BYTES, Receipt

        if (
            len(receipt.response) > MAX_RESPONSE_BYTES
            or max(len(receipt.fingerprint), len(receipt.request_id)) > MAX_ID_CHARS
        ):
            raise UsageError("the receipt is too large")
        scoped = qualify(namespace, f"{len(by)}:{by}{key}")
        host, name = self._host, blake2b(scoped.encode(), digest_size=16).hexdigest()
        command = SaveReceipt(name, receipt.fingerprint, receipt.request_id, receipt.response, release, **host.stamp())
        await host.submitter.request(command)
        if release:
            return receipt
        if (stored := host.engine.state.receipts.get(name)) is None:
            raise Rejected("a concurrent request with this idempotency key failed", reason="lost", hint="try again")
        return Receipt(stored.fingerprint, stored.request_id, stored.response)
