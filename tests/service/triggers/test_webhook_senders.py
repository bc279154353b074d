"""Deliveries from Stripe, Slack and Standard Webhooks, and the list of those that start no run."""

import hmac
import json
from urllib.parse import urlencode

import pytest
from standardwebhooks import Webhook

from graft.engine.registries.triggers import MAX_PAST
from tests.support.triggers import ECHO, ONE_AT_A_TIME
from tests.support.web_api import as_user
from tests.support.webhook_senders import OTHER_SECRET, SCHEMES, SECRET, sign


@pytest.fixture(autouse=True)
def secret(monkeypatch):
    monkeypatch.setenv("TEST_HOOK", SECRET)


async def deploy(triggers, scheme, keys="params.text = '${ trigger.body.text }'", flow=ECHO):
    await triggers.deploy(f"webhook = '{scheme}'\nsecret = 'HOOK'\n{keys}", "secrets.HOOK.env = 'TEST_HOOK'\n" + flow)


def event(id="evt_1", text="é"):
    return json.dumps({"id": id, "event_id": id, "text": text}, ensure_ascii=False, indent=2)


async def post(triggers, body, headers, path="f/triggers/webhook"):
    defaults = {"content-type": "application/json; charset=utf-8", **as_user("")}
    return await triggers.api.post(f"/flows/{path}", content=body, headers=defaults | headers)


async def outcome(triggers, body, headers):
    response = await post(triggers, body, headers)
    assert response.status_code == 200, response.text
    return response.json()["outcome"]


async def rejection(triggers, body, headers):
    """Return the reason that the flow's owners see. The sender must not be able to tell that the webhook exists."""
    response, unknown = await post(triggers, body, headers), await post(triggers, body, headers, "f/triggers/none")
    assert (response.status_code, response.text) == (401, unknown.text)
    return (await triggers.status()).deliveries[0].reason


@pytest.mark.parametrize("scheme", SCHEMES)
async def test_each_event_starts_one_run(triggers, scheme):
    await deploy(triggers, scheme)
    body, other = event(), event("evt_2", "other")
    assert await outcome(triggers, body, sign(scheme, body, id="evt_1", age_seconds=200)) == "started"
    retry = sign(scheme, body + "\n", id="evt_1")
    unsigned = {"idempotency-key": "new", "content-type": "text/plain; charset=cp037"}
    assert [await outcome(triggers, body + "\n", retry | extra) for extra in ({}, unsigned)] == ["duplicate"] * 2
    assert await outcome(triggers, other, sign(scheme, other, id="evt_2", age_seconds=-200)) == "started"
    assert await triggers.texts() == ["é", "other"]
    status = await triggers.status()
    assert [firing.event for firing in status.firings] == ["evt_2", "evt_1"]
    [duplicate] = status.deliveries
    assert (duplicate.event, duplicate.run_id, duplicate.repeats) == ("evt_1", status.firings[1].run_id, 1)
    assert status.rejected == 0


@pytest.mark.parametrize("scheme", SCHEMES)
async def test_rejections_have_a_reason_and_write_nothing(triggers, scheme):
    await deploy(triggers, scheme)
    body, index = event(), triggers.host.engine.state.index
    valid, old = sign(scheme, body), sign(scheme, body, age_seconds=400)
    [header] = (name for name in valid if name.endswith("signature"))
    redated = valid[header][:-40] + old[header][-40:]  # the current timestamp, with the old digest
    cases = [
        (body, {}, f"no {header.title()} header"),
        (body, valid | {header: "t=x,v1"}, "malformed"),
        (body + " ", valid, "does not match"),
        (body, sign(scheme, body, secret=OTHER_SECRET), "does not match"),
        (body, valid | {header: redated}, "does not match"),
        (body, valid | {header: valid[header].encode() + b"\xe9"}, "does not match"),
        (body, old, "over 5 minutes old"),
        (body, sign(scheme, body, age_seconds=-400), "in the future"),
        *((body, sign(other, body), f'`webhook = "{other}"`') for other in SCHEMES if other != scheme),
    ]
    for content, headers, expected in cases:
        assert expected in await rejection(triggers, content, headers)
    assert (await post(triggers, " " * (1 << 20) + body, valid)).status_code == 413
    status = await triggers.status()
    assert "web.max_webhook_size" in status.deliveries[0].reason
    assert status.rejected == len(cases) + 1 == sum(entry.repeats + 1 for entry in status.deliveries)
    assert {(entry.outcome, entry.event) for entry in status.deliveries} == {("rejected", "")}
    assert (status.firings, triggers.host.engine.state.index) == ((), index)
    logged = [record.text for record in triggers.api.audit if "the trigger 'webhook' of the flow 'f'" in record.text]
    assert sorted(text.partition(": ")[2] for text in logged) == sorted(entry.reason for entry in status.deliveries)
    assert len(triggers.api.audit) == len(logged) + 1  # for the unknown webhook


async def test_stripe_rotates_secrets_and_ignores_other_versions(triggers):
    await deploy(triggers, "stripe")
    body = event()
    timestamp, digest = sign("stripe", body)["stripe-signature"].split(",v1=")
    assert "malformed" in await rejection(triggers, body, {"stripe-signature": f"{timestamp},v0={digest}"})
    header = f"{timestamp},v1={'0' * 64},v1={digest},v0={'1' * 64}"
    assert await outcome(triggers, body, {"stripe-signature": header}) == "started"
    assert "not a Stripe event" in (await post(triggers, "[]", sign("stripe", "[]"))).json()["detail"]


async def test_standard_signs_its_id_and_accepts_svix_headers(triggers):
    await deploy(triggers, "standard", "params.text = '${ json(trigger.headers) }'")
    headers = sign("standard", "{}")
    assert "does not match" in await rejection(triggers, "{}", headers | {"webhook-id": "msg_2"})
    headers["webhook-signature"] = "v1,b2xk v1a,b3RoZXI= " + headers["webhook-signature"]
    svix = {name.replace("webhook", "svix"): value for name, value in headers.items()}
    assert await outcome(triggers, "{}", svix) == "started"
    assert await outcome(triggers, "{}", headers | {"svix-id": "unsigned"}) == "duplicate"
    [visible] = await triggers.texts()
    assert ("svix-id" in visible, "signature" in visible) == (True, False)


async def test_standard_secret_must_be_a_symmetric_key(triggers, monkeypatch):
    await deploy(triggers, "standard")
    body, index = event(), triggers.host.engine.state.index
    for unusable in ("whpk_" + "A" * 43 + "=", "not a key in base64 at all", "whsec_c2hvcnQga2V5"):
        monkeypatch.setenv("TEST_HOOK", unusable)
        assert (await post(triggers, body, sign("standard", body))).status_code == 503
        status = await triggers.status()
        assert "TEST_HOOK must hold a symmetric key" in status.problem == status.deliveries[0].reason
    assert triggers.host.engine.state.index == index
    for usable in (SECRET.rstrip("=") + "\n", SECRET.removeprefix("whsec_")):
        monkeypatch.setenv("TEST_HOOK", usable)
        assert (await post(triggers, body, sign("standard", body))).status_code == 200
    assert (await triggers.status()).problem == ""


async def test_slack_url_check_is_answered_once_verified(triggers):
    await deploy(triggers, "slack", "when = 'trigger.body.event.type == \"message\"'")
    body = json.dumps({"token": "legacy", "challenge": "3eZbrw1a", "type": "url_verification"})
    for headers in ({}, sign("slack", body, secret=OTHER_SECRET), sign("slack", body, age_seconds=400)):
        assert await rejection(triggers, body, headers)
    response = await post(triggers, body, sign("slack", body))
    assert (response.status_code, response.json()) == (200, {"challenge": "3eZbrw1a"})
    status = await triggers.status()
    assert (status.deliveries[0].outcome, status.firings) == ("verified", ())


async def test_standard_url_check_is_answered_once_verified(triggers):
    await deploy(triggers, "standard", "")
    challenge = {"webhook-challenge": "Y2hhbGxlbmdl"}
    assert "webhook-challenge-response" not in (await post(triggers, "", challenge)).headers
    response = await post(triggers, "", sign("standard", "") | challenge)
    assert response.headers["webhook-challenge-response"] == Webhook(SECRET).endpoint_verification_response(
        challenge["webhook-challenge"]
    )
    assert await triggers.run_ids() == []


async def test_slack_commands_and_interactions_get_an_empty_response(triggers):
    await deploy(triggers, "slack")
    form = {"content-type": "application/x-www-form-urlencoded"}
    first, second = (urlencode({"command": "/ship", "text": "é 1", "trigger_id": id}) for id in "12")
    click = urlencode({"payload": json.dumps({"type": "block_actions", "text": "click"})})
    modal = urlencode({"payload": json.dumps({"type": "view_submission", "text": "modal"})})
    for body in (first, first, second, click, modal):
        response = await post(triggers, body, sign("slack", body) | form)
        assert (response.status_code, response.content) == (200, b"")
    assert await triggers.texts() == ["é 1", "é 1", "click", "modal"]
    assert [delivery.outcome for delivery in (await triggers.status()).deliveries] == ["duplicate"]


async def test_plain_hmac_names_the_scheme_that_the_sender_needs(triggers):
    await deploy(triggers, "hmac", "header = 'Webhook-Signature'\ndelivery_id = '${ trigger.body.id }'")
    body = event()
    assert '`webhook = "standard"`' in await rejection(triggers, body, sign("standard", body))
    plain = hmac.digest(SECRET.encode(), body.encode(), "sha256").hex()
    assert await outcome(triggers, body, {"webhook-signature": plain}) == "started"


async def test_list_is_bounded_and_a_flood_takes_one_entry(triggers):
    await deploy(triggers, "stripe", flow=ONE_AT_A_TIME)
    bodies = [event(f"evt_{number}") for number in range(MAX_PAST + 3)]
    statuses = [(await post(triggers, body, sign("stripe", body))).status_code for body in bodies]
    assert statuses == [200] + [429] * (MAX_PAST + 2)
    for number in range(2 * MAX_PAST):
        await post(triggers, event(f"private_{number}"), {"stripe-signature": f"t={number},v1=private_{number}"})
    [trigger] = (await triggers.api.read("/flows/f"))["triggers"]
    flood, *limited = trigger["deliveries"]
    assert (trigger["rejected"], flood["repeats"], len(trigger["firings"])) == (3 * MAX_PAST + 2, 2 * MAX_PAST - 1, 1)
    assert [entry["event"] for entry in limited] == [f"evt_{number}" for number in range(MAX_PAST + 2, 3, -1)]
    assert "cannot start yet" in limited[0]["reason"]
    assert "private" not in json.dumps(trigger) + repr(triggers.api.audit)


async def test_a_burst_of_failures_does_not_hide_a_started_run(triggers):
    await deploy(triggers, "stripe")
    for body in [event(), *[event("evt_2", text=7)] * MAX_PAST]:
        await post(triggers, body, sign("stripe", body))
    firings = (await triggers.status()).firings
    assert [firing.outcome for firing in firings] == ["failed"] * (MAX_PAST - 1) + ["started"]
    assert firings[0].reason.startswith("invalid params: `text`")


async def test_deliveries_stay_in_their_namespace(triggers):
    await deploy(triggers, "stripe")
    default, triggers.service = triggers.service, triggers.service.for_caller("ann", frozenset({"operator"}), "billing")
    triggers.host.namespace_variables["billing"] = {"TEST_HOOK": SECRET}
    await deploy(triggers, "stripe")
    for headers in (sign("stripe", event()), sign("stripe", event()), {}):
        await post(triggers, event(), headers, "billing%5Ef/triggers/webhook")
    status = await triggers.status()
    assert [entry.run_id for entry in status.deliveries] == ["", *await triggers.run_ids()]
    assert (status.rejected, (await default.deployment("f")).triggers[0].rejected) == (1, 0)
