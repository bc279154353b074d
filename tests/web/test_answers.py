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
