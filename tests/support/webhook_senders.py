"""The headers of deliveries, signed by each sender's own library. Nothing here uses the network."""

import time
from datetime import UTC, datetime

import stripe
from slack_sdk.signature import SignatureVerifier
from standardwebhooks import Webhook

SECRET = "whsec_Z3JhZnQgdGVzdHMgc2lnbiB3aXRoIHRoaXMga2V5IQ=="
OTHER_SECRET = "whsec_YW5kIHRoaXMgb25lIGlzIG5vdCB0aGUgcmlnaHQga2V5"
SCHEMES = ("stripe", "slack", "standard")


def sign(scheme, body, *, id="msg_1", secret=SECRET, age_seconds=0):
    """Return the headers for a body, which is a string. Only Standard Webhooks has the `id` in a header."""
    timestamp = int(time.time()) - age_seconds
    if scheme == "stripe":
        return {"stripe-signature": stripe.WebhookSignature.generate_signature_header(body, secret, timestamp)}
    if scheme == "slack":
        signature = SignatureVerifier(secret).generate_signature(timestamp=str(timestamp), body=body)
        return {"x-slack-request-timestamp": str(timestamp), "x-slack-signature": signature}
    signature = Webhook(secret).sign(id, datetime.fromtimestamp(timestamp, UTC), body)
    return {"webhook-id": id, "webhook-timestamp": str(timestamp), "webhook-signature": signature}
