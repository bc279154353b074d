"""Run with `pytest`. Each test gets its own schema in the database at `DATABASE_URL`, and a mock payment client."""

import os
import uuid
from pathlib import Path
from unittest import mock

import psycopg
import pytest
from fastapi.testclient import TestClient
from flows import app, check_stock, report_stock
from payments import Declined
from psycopg.conninfo import make_conninfo
from web import api

import graft

CART = {"item": "mug", "count": 2, "card": "visa"}


@pytest.fixture
def db(monkeypatch):
    schema = f"test_{uuid.uuid4().hex}"
    url = make_conninfo(os.environ["DATABASE_URL"], options=f"-csearch_path={schema}")
    monkeypatch.setenv("DATABASE_URL", url)
    with psycopg.connect(url, autocommit=True) as db:
        db.execute(f"CREATE SCHEMA {schema}".encode())
        db.execute(Path(__file__).with_name("schema.sql").read_bytes())
        yield db
        db.execute(f"DROP SCHEMA {schema} CASCADE".encode())


@pytest.fixture
def payments(monkeypatch):
    monkeypatch.setenv("PAYMENTS_URL", "unused")
    with mock.patch("web.Payments", autospec=True) as payments_class:
        payments_class.return_value.charge.return_value = "receipt-1"
        yield payments_class.return_value


@pytest.fixture
def client(db, payments):
    with app.testing(), TestClient(api) as client:
        yield client


def mugs(db):
    return db.execute("SELECT available FROM stock WHERE item = 'mug'").fetchone()[0]


def test_a_repeated_order_is_charged_once(client, db, payments):
    assert client.put("/orders/o1", json=CART).status_code == 202
    assert client.put("/orders/o1", json=CART).status_code == 202
    assert client.put("/orders/o1", json=CART | {"count": 3}).status_code == 409
    client.post("/orders/o1/shipment", json={"tracking": "T1"})

    assert graft.get_run("o1").result() == "T1"
    assert client.get("/orders/o1").json() == {"status": "succeeded", "receipt": "receipt-1"}
    payments.charge.assert_awaited_once_with(mock.ANY, "o1", "visa", 1598)
    assert db.execute("SELECT * FROM sales").fetchall() == [("o1", 1598, "T1")]
    assert mugs(db) == 98


def test_a_declined_card_returns_the_stock(client, db, payments):
    payments.charge.side_effect = Declined("visa")
    client.put("/orders/o1", json=CART)

    with pytest.raises(graft.RunFailed, match="Declined"):
        graft.get_run("o1").result()
    assert mugs(db) == 100
    payments.refund.assert_not_awaited()


def test_a_cancelled_order_is_refunded(client, db, payments):
    client.put("/orders/o1", json=CART)
    run = graft.get_run("o1")
    app.settle()
    client.delete("/orders/o1")

    with pytest.raises(graft.RunCancelled):
        run.result()
    payments.refund.assert_awaited_once_with("o1")
    assert mugs(db) == 100


def test_a_large_order_is_screened_out(client, payments):
    client.put("/orders/o1", json=CART | {"count": 99})

    with pytest.raises(graft.RunFailed, match="Suspicious"):
        graft.get_run("o1").result()
    payments.charge.assert_not_awaited()


def test_a_reversed_sale_is_refunded(client, db, payments):
    db.execute("INSERT INTO sales VALUES ('o1', 1598, 'T1')")
    assert client.delete("/sales/o1").status_code == 202
    assert client.delete("/sales/o1").status_code == 404

    app.settle()
    payments.refund.assert_awaited_once_with("o1")


def test_low_stock_is_reported(client):
    assert check_stock.enqueue().result() == ["kettle"]


def test_one_supplier_does_not_throttle_another(client):
    runs = [report_stock.enqueue(supplier, "mug") for supplier in ("acme", "acme", "bolt")]
    app.settle()
    assert [run.status() == "succeeded" for run in runs] == [True, False, True]
    app.advance("1m")
    assert runs[1].result() == 100


def test_a_supplier_chooses_its_schedule(client):
    weekly = {"item": "mug", "cron": "0 6 * * 1", "tz": "Asia/Tokyo"}
    assert client.put("/suppliers/acme/report", json=weekly).status_code == 204
    assert client.put("/suppliers/acme/report", json=weekly | {"cron": "on Mondays"}).status_code == 422

    [schedule] = app.schedules(report_stock)
    assert (schedule.local_name, schedule.cron) == ("acme", "0 6 * * 1")
    assert report_stock.enqueue(**schedule.params).result() == 100
    client.delete("/suppliers/acme/report")
    assert app.schedules() == []
