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
        parse("{").catch(ValueError, to=parse("{}"))
"""


def test_decorator_supplies_the_first_argument_of_a_task_that_reads_an_outer_item(graft, write):
    write("flows.py", FLOWS)
    result = graft("run", "flows.py:prices")
    assert json.loads(result.out) == {"result": [["db:3.0", "db:4.5"]]}
    assert "requires `database`, unless its decorator supplies that" in result.err


def test_run_and_deploy_name_the_subclass_that_a_catch_misses(graft, write):
    write("flows.py", FLOWS)
    result = graft("run", "flows.py:read")
    assert result.code == 1
    assert "warning[GR611]" in result.err
    assert '`catch` lists ValueError, which does not match this subclass: add "python.JSONDecodeError"' in result.err
    assert "warning[GR611]" in graft("deploy", "flows.py:read").err
