"""Python flows with real tasks: outer items, decorators, exception classes and the display of warnings."""

import json

import pytest

pytestmark = pytest.mark.slow

FLOWS = """
    import functools, json
    from decimal import Decimal
    from graft import flow, item, scope, task

    def with_database(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            return function("db", *args, **kwargs)
        return wrapper

    @task
    @with_database
    def price(database: str, net: Decimal, count: int) -> str:
        return f"{database}:{net * count}"

    @task
    def parse(text: str) -> dict:
        return json.loads(text)

    @flow
    def prices():
        with scope("nets", for_each=[Decimal("1.5")]) as nets:
            net = item
            price.map([2, 3], net, item)
        return nets.column("price")

    @flow
    def read():
        parse("{", retry={"on": [ValueError], "initial": "1ms"}).catch(ValueError, to=parse("{}"))
"""


def test_decorator_supplies_the_first_argument_of_a_task_that_reads_an_outer_item(graft, write):
    write("flows.py", FLOWS)
    result = graft("run", "flows.py:prices")
    assert json.loads(result.out) == {"result": [["db:3.0", "db:4.5"]]}
    assert "requires `database`, unless its decorator supplies that" in result.err


def test_a_subclass_from_another_package_is_retried_and_caught_in_a_run_and_its_replay(graft, write):
    write("flows.py", FLOWS)
    assert graft("run", "flows.py:read", "--id", "read").code == 0
    replayed = graft("replay", "read")
    assert replayed.code == 0, replayed
