"""The answers that a run's approvals got."""

from tests.support.web_api import as_user

FLOW = """
[nodes.review]
wait = "approval"
ask = "Pay?\\nSee https://example.org/42"
fields = { percent = { type = "int" } }
[nodes.audit]
for_each = "[1, 2]"
tolerate = 2
wait = "approval"
ask = "Audit ${ item }?"
[nodes.never]
when = "false"
wait = "approval"
"""


async def test_answers_name_the_user_and_the_values(api):
    await api.run(FLOW)
    assert await api.read("/runs/r/answers") == {"items": []}
    await api.post_ok("/runs/r/approve", path="review", data={"percent": 80}, reason="within budget")
    await api.post("/runs/r/reject", json={"path": "audit[1]"}, headers=as_user("bob", "operator"))
    answers = (await api.read("/runs/r/answers"))["items"]
    assert {item["path"]: (item["ask"], item["status"], item["reason"], item["values"]) for item in answers} == {
        "review": ("Pay? See https://example.org/42", "succeeded", "approved by ann: within budget", {"percent": 80}),
        "audit[1]": ("Audit 2?", "failed", "rejected by bob", {}),
    }
    assert (await api.get("/runs/other/answers")).status_code == 404


async def test_an_approval_can_be_tied_to_the_prompt_that_was_seen(api):
    await api.run("[nodes.review]\nwait = 'approval'\n")
    [seen] = (await api.read("/inbox"))["items"]
    stale = await api.post("/runs/r/approve", json={"path": "review", "since": seen["since"] - 1})
    assert (stale.status_code, "prompt that you saw" in stale.text) == (409, True)
    for _ in range(2):
        body = {"path": "review", "since": seen["since"]}
        assert (await api.post("/runs/r/approve", json=body, headers={"Idempotency-Key": "k"})).is_success
