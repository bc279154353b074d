FLOW = """
[nodes.paid]
wait = "signal"

[nodes.regions]
for_each = "${ range(150) }"

[nodes.regions.nodes.review]
wait = "approval"
fields = { percent = { type = "int", max = 100, default = 10 }, ticket = { type = "string" } }
"""


async def test_a_nested_approval_describes_its_fields(api):
    await api.run(FLOW)
    fields = (await api.read("/runs/r/approval", path="regions[149]/review"))["fields"]
    described = [(field["name"], field["required"], field["default"], field["max"]) for field in fields]
    assert described == [("percent", False, 10, 100), ("ticket", True, None, None)]
    for path in ("paid", "regions", "absent", "", "["):
        assert (await api.get("/runs/r/approval", params={"path": path})).status_code == 404
