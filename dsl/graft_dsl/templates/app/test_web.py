"""Run with `pytest`. `app.testing()` gives the test a private, temporary engine."""

from unittest import mock

from flows import app
from starlette.testclient import TestClient
from web import api


def test_an_order_is_charged_once() -> None:
    with (
        mock.patch("flows.send_payment", return_value="receipt-1") as send_payment,
        app.testing(),
        TestClient(api) as client,
    ):
        assert client.post("/orders/o1/shipment").status_code == 404
        assert client.put("/orders/o1/799").status_code == 202
        assert client.put("/orders/o1/799").status_code == 202
        assert client.put("/orders/o1/500").status_code == 409
        app.settle()  # The order now waits for its shipment.
        send_payment.assert_called_once()
        assert client.post("/orders/o1/shipment").json() == {"receipt": "receipt-1"}
        assert client.post("/orders/o1/shipment").status_code == 409
    send_payment.assert_called_once()
