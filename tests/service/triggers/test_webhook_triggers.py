"""Webhook triggers, through the HTTP API."""

import base64
import gzip
import hmac
import zlib
from urllib.parse import urlencode

import pytest
import trio

from graft.service.triggers.watcher import TriggerWatcher
from graft.web.routing import WebhookLimit
from tests.support.triggers import ECHO, ONE_AT_A_TIME, Triggers, open_triggers
from tests.support.web_api import as_user, open_api

SECRET = "It's a Secret to Everybody"
SECRETS = "secrets.HOOK = { env = 'TEST_HOOK' }\n"
FLOW = SECRETS + ECHO
TOKEN = "webhook = 'token'\nsecret = 'HOOK'\nparams.text = '${ trigger.body.text }'\n"


@pytest.fixture(autouse=True)
def secret(monkeypatch):
    monkeypatch.setenv("TEST_HOOK", SECRET)


async def post(triggers, id="1", body=b'{"text": "hi"}', headers=(), path="f/triggers/webhook"):
    defaults = {"authorization": f"Bearer {SECRET}", "idempotency-key": id, **as_user("")}
    return await triggers.api.post(f"/flows/{path}", content=body, headers=defaults | dict(headers))


async def outcome(triggers, *args, **options):
    response = await post(triggers, *args, **options)
    assert response.status_code == 200, response.text
    return response.json()["outcome"]


async def test_concurrent_duplicates_start_one_run(triggers):
    await triggers.deploy(TOKEN, FLOW)
    responses = []

    async def send():
        responses.append((await post(triggers)).json())

    async with trio.open_nursery() as nursery:
        for _ in range(8):
            nursery.start_soon(send)
    assert sorted(response["outcome"] for response in responses) == ["duplicate"] * 7 + ["started"]
    assert [*{response["run_id"] for response in responses}] == await triggers.run_ids()
    assert await triggers.texts() == ["hi"]
    assert [record.reason for record in triggers.api.audit].count("triggered") == 1


async def test_receipt_outlives_the_run_the_deployment_and_the_process(tmp_path, monkeypatch):
    async with open_triggers(tmp_path) as triggers:
        await triggers.deploy(TOKEN, FLOW)
        assert await outcome(triggers) == "started"
        await triggers.remove_runs()
        await triggers.service.remove_deployment("f")
        assert (await post(triggers)).status_code == 401
    async with open_triggers(tmp_path) as triggers:
        await triggers.deploy(TOKEN, "version = '2'\n" + FLOW)
        for days, expected in [(30, "duplicate"), (2, "started")]:
            triggers.skip_days(monkeypatch, days)
            await TriggerWatcher(triggers.host).expire_receipts()
            assert await outcome(triggers) == expected


async def test_run_that_outlives_its_receipt_still_counts(triggers, monkeypatch):
    await triggers.deploy(TOKEN, FLOW)
    first = (await post(triggers)).json()
    triggers.skip_days(monkeypatch, 40)
    await TriggerWatcher(triggers.host).expire_receipts()
    assert (await post(triggers)).json() == first | {"outcome": "duplicate"}


async def test_wrong_token_looks_like_an_unknown_webhook(triggers):
    await triggers.deploy(TOKEN, FLOW)
    await triggers.deploy("file = '*.csv'", name="files")
    responses = [await post(triggers, headers={"authorization": token}) for token in ("", "Bearer", "Bearer no")]
    responses += [await post(triggers, path=path) for path in ("g/triggers/webhook", "files/triggers/file")]
    assert {(response.status_code, response.text) for response in responses} == {(401, responses[0].text)}
    assert (await triggers.status()).firings == ()
    assert [record.reason for record in triggers.api.audit] == ["token"] * 3  # missing, wrong and unknown


async def test_the_overview_lists_a_webhook_until_it_works_again(triggers, monkeypatch):
    async def broken():
        overview = await triggers.api.read("/overview")
        assert overview["is_clear"] == (not overview["broken_triggers"])
        return [(item["name"], item["trigger"], item["detail"].split()[0]) for item in overview["broken_triggers"]]

    await triggers.deploy(TOKEN, FLOW)
    assert await broken() == []
    await post(triggers, headers={"authorization": "Bearer no"})
    assert await broken() == [("f", "webhook", "rejected:")]
    triggers.skip_days(monkeypatch, 1)
    await post(triggers, body=b"{}")
    assert await broken() == [("f", "webhook", "failed:")]
    assert await outcome(triggers) == "started"
    assert await broken() == []
    monkeypatch.setenv("TEST_HOOK", "short")
    await post(triggers, headers={"authorization": "short"})
    assert len(await broken()) == 1


async def test_signature_covers_the_body(triggers):
    (triggers.api.base / "hook.key").write_text(SECRET + "\r\n")
    rule = "webhook = 'hmac'\nsecret = 'HOOK'\nparams.text = '${ trigger.body }'"
    await triggers.deploy(rule, "secrets.HOOK = { file = 'hook.key' }\n" + ECHO)
    digest = hmac.digest(SECRET.encode(), b"Hello", "sha256")
    for signature in (f"sha256={digest.hex()}", digest.hex().upper(), base64.b64encode(digest).decode()):
        headers = {"x-hub-signature-256": signature, "x-github-delivery": signature}
        assert (await post(triggers, "", b"Hello!", headers)).status_code == 401
        assert await outcome(triggers, "", b"Hello", headers) == "started"
    assert await triggers.texts() == ["Hello"] * 3


async def test_unusable_secret_is_reported_only_to_the_owner(triggers, monkeypatch):
    await triggers.deploy(TOKEN, FLOW)
    monkeypatch.setenv("TEST_HOOK", "short")
    response = await post(triggers, headers={"authorization": "short"})
    assert (response.status_code, "TEST_HOOK" in response.text) == (503, False)
    assert "TEST_HOOK must hold a secret of at least 16" in (await triggers.status()).problem
    monkeypatch.setenv("TEST_HOOK", SECRET)
    assert await outcome(triggers) == "started"
    assert (await triggers.status()).problem == ""


async def test_expressions_see_data_but_no_credentials(triggers):
    await triggers.deploy(
        "webhook = 'token'\nsecret = 'HOOK'\nheader = 'X-Key'\nparams.text = '${ json(trigger) }'", FLOW
    )
    body = b'{"$graft:typed":{"codec":"pickle","value":"${ 1 }"}}'
    await outcome(triggers, body=body, headers={"x-key": SECRET, "cookie": SECRET}, path="f/triggers/webhook?a=b")
    [text] = await triggers.texts()
    assert SECRET not in text
    assert body.decode() in text
    assert '"query":{"a":"b"}' in text


async def test_a_repeated_field_is_a_list(triggers):
    await triggers.deploy(
        "webhook = 'token'\nsecret = 'HOOK'\nparams.text = '${ json([trigger.body, trigger.query]) }'", FLOW
    )
    form = {"content-type": "application/x-www-form-urlencoded"}
    await outcome(triggers, "1", b"item=tea&to=ann&item=&item=tea", form, "f/triggers/webhook?id=41&id=42&page=1")
    assert await triggers.texts() == ['[{"item":["tea","","tea"],"to":"ann"},{"id":["41","42"],"page":"1"}]']


async def test_body_formats(triggers):
    await triggers.deploy(TOKEN, FLOW)
    form, document = "application/x-www-form-urlencoded", '{"text": "é +"}'.encode()
    bodies = [(form, b"text=%C3%A9+%2B"), (form, document), ("application/ld+json; v=1", b"\xef\xbb\xbf" + document)]
    for number, (media_type, body) in enumerate(bodies):
        await outcome(triggers, str(number), body, {"content-type": media_type})
    assert await triggers.texts() == ["é +"] * 3


async def test_compressed_body_and_declared_charset(triggers):
    await triggers.deploy(TOKEN, FLOW)
    form, document = "application/x-www-form-urlencoded", '{"text": "Köln"}'
    deliveries = [
        (gzip.compress(document.encode()), {"content-encoding": "gzip"}),
        (zlib.compress(document.encode()), {"content-encoding": "Deflate"}),
        (b"text=K%F6ln", {"content-type": f"{form}; charset=ISO-8859-1"}),
        (b"text=K%C3%B6ln", {"content-type": f"{form}; charset=ISO-8859-1"}),
        (document.encode("utf-16-le"), {"content-type": 'application/json; charset="UTF-16LE"'}),
        (document.encode(), {"content-type": "application/json; charset=utf8mb4", "content-encoding": "UTF-8"}),
    ]
    for number, (body, headers) in enumerate(deliveries):
        await outcome(triggers, str(number), body, headers)
    assert await triggers.texts() == ["Köln"] * len(deliveries)
    for body, headers, message in [
        (b"\x8b\x01", {"content-encoding": "br"}, "Content-Encoding: br"),
        (gzip.compress(b"{}")[:-4], {"content-encoding": "gzip"}, "Content-Encoding: gzip"),
        (gzip.compress(b" " * (2 << 20)), {"content-encoding": "gzip"}, "exceeds 1.0 MiB"),
        (b"\xff", {"content-type": "text/plain; charset=klingon"}, "KLINGON"),
    ]:
        response = await post(triggers, "x", body, headers)
        assert (response.status_code, message in response.json()["detail"]) == (400, True), response.text


async def test_github_form_has_the_fields_of_its_payload(triggers):
    await triggers.deploy(TOKEN.replace("text }", "ref } ${ trigger.body.payload }"), FLOW)
    body, form = urlencode({"payload": '{"ref": "main"}'}), {"content-type": "application/x-www-form-urlencoded"}
    await outcome(triggers, "1", body, form | {"x-github-event": "push"})
    assert await triggers.texts() == ['main {"ref": "main"}']
    assert (await post(triggers, "2", body, form)).status_code == 400


async def test_body_limit_can_be_raised(tmp_path):
    async with open_api(tmp_path, components=[WebhookLimit(2 << 20)]) as api:
        triggers = Triggers(api)
        await triggers.deploy(TOKEN, FLOW)
        assert await outcome(triggers, body=b'{"text": "hi"}'.ljust(2 << 20)) == "started"
        assert (await post(triggers, "2", b" " * (3 << 20))).status_code == 413


async def test_invalid_delivery_is_recorded_and_can_be_sent_again(triggers):
    await triggers.deploy(TOKEN, FLOW)
    for id, body, message in [
        ("", b"{}", "has no id"),
        ("x" * 257, b"{}", "1 to 256 characters"),
        ("1", b"{", "invalid JSON"),
        ("1", b"\xff", "not UTF-8"),
        ("1", b"[" * 5000, "nested deeper"),
        ("1", b"{}", "`params`"),
        ("1", b'{"text": [1]}', "invalid params"),
    ]:
        response = await post(triggers, id, body)
        assert (response.status_code, message in response.json()["detail"]) == (400, True), response.text
        assert message in (await triggers.status()).firings[0].reason
    assert (await post(triggers, body=b" " * (1 << 20) + b"1")).status_code == 413
    assert await outcome(triggers) == "started"


async def test_ignored_delivery_does_not_use_up_its_id(triggers):
    await triggers.deploy(TOKEN + "when = 'trigger.body.go'\ndelivery_id = '${ trigger.body.id }'", FLOW)
    assert await outcome(triggers, body=b'{"id": 1, "go": false}') == "ignored"
    assert (await post(triggers, body=b'{"id": 1, "go": false}')).json()["run_id"] == ""
    assert await outcome(triggers, body=b'{"id": 1, "go": true, "text": "a"}') == "started"
    assert await outcome(triggers, body=b'{"id": 1, "go": true, "text": "a"}') == "duplicate"
    for body in (b'{"id": null, "go": true, "text": "b"}', b'{"id": 3, "go": "false", "text": "c"}'):
        assert (await post(triggers, body=body)).status_code == 400
    assert await triggers.texts() == ["a"]


@pytest.mark.parametrize("when", ["bool(trigger.body.go)", "not trigger.body.go"])
async def test_text_that_would_count_as_true_fails_a_firing(triggers, when):
    await triggers.deploy(TOKEN + f"when = '{when}'", FLOW)
    assert (await post(triggers, body=b'{"go": "false", "text": "a"}')).status_code == 400
    [firing] = (await triggers.status()).firings
    assert '`trigger.body.go` is the text "false"' in firing.reason


async def test_ignored_delivery_needs_no_id(triggers):
    rule = "when = \"'id' in trigger.body\"\ndelivery_id = '${ trigger.body.id }'"
    await triggers.deploy(TOKEN + rule, FLOW)
    assert [await outcome(triggers, body=b'{"ping": 1}') for _ in range(2)] == ["ignored"] * 2


async def test_delivery_is_not_acknowledged_at_the_concurrency_limit(triggers):
    await triggers.deploy(TOKEN, SECRETS + ONE_AT_A_TIME)
    first = (await post(triggers)).json()["run_id"]
    assert (await post(triggers, "2")).status_code == 429
    assert await outcome(triggers) == "duplicate"
    await triggers.engine.cancel(first)
    await triggers.engine.wait_end(first)
    assert await outcome(triggers, "2") == "started"


async def test_delivery_during_a_rollback_uses_one_version(triggers, monkeypatch):
    await triggers.deploy(TOKEN, FLOW)
    await triggers.deploy(TOKEN.replace("${", "new ${"), FLOW)
    request = triggers.host.submitter.request

    async def roll_back_first(command):
        monkeypatch.setattr(triggers.host.submitter, "request", request)
        await triggers.service.activate_version("f", 1)
        return await request(command)

    monkeypatch.setattr(triggers.host.submitter, "request", roll_back_first)
    assert await outcome(triggers) == "started"
    assert await triggers.texts() == ["hi"]


MULTIPART = {"content-type": 'multipart/form-data; boundary="x"'}


def part(name, value, headers=""):
    return f'--x\r\nContent-Disposition: form-data; name="{name}"{headers}\r\n\r\n'.encode() + value + b"\r\n"


async def test_a_multipart_form_has_its_text_fields(triggers):
    await triggers.deploy("webhook = 'token'\nsecret = 'HOOK'\nparams.text = '${ json(trigger.body) }'", FLOW)
    parts = [
        part("item", "Köln\r\n".encode()),
        part("item", b"K\xf6ln", "\r\nContent-Type: text/plain; charset=windows-1252"),
        part("né", b""),
        part("upload", b"", '; filename=""'),  # as a browser sends a file input that was left empty
    ]
    await outcome(triggers, "1", b"".join(parts) + b"--x--\r\n", MULTIPART)
    assert await triggers.texts() == ['{"item":["Köln\\r\\n","Köln"],"né":"","upload":""}']


async def test_an_attachment_or_a_broken_multipart_form_is_refused(triggers):
    await triggers.deploy(TOKEN, FLOW)
    text = part("text", b"hi")
    for body, headers, message in [
        (text + part("scan", b"\xff", '; filename="a.pdf"') + b"--x--", MULTIPART, "`scan` has the attachment 'a.pdf'"),
        (text + part("note", b"\xff") + b"--x--", MULTIPART, "`note` is not UTF-8 text"),
        (text + part("note", b"cut o"), MULTIPART, "ends before its closing boundary"),
        (text * 1001 + b"--x--", MULTIPART, "Too many fields"),
        (b"text=hi", MULTIPART, "multipart form is invalid"),
        (text + b"--x--", {"content-type": "multipart/form-data"}, "No boundary"),
    ]:
        response = await post(triggers, "x", body, headers)
        assert (response.status_code, message in response.json()["detail"]) == (400, True), response.text
    assert await triggers.run_ids() == []
