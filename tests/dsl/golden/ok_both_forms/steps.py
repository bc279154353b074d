from graft import Next, NodeResult


def count(rows: list) -> int:
    return len(rows)


class Planner:
    name = "planner"

    async def execute(self) -> NodeResult[bool]:
        return NodeResult(True, next_nodes=[Next("count", with_={"rows": []})])
