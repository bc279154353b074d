"""A step option that a release adds does not capture a task's argument of the same name."""

import pytest


@pytest.mark.parametrize(("define", "call"), [("def", ""), ("async def", "await ")])
def test_check_delay_reaches_the_keyword_arguments_of_a_task(graft, write, define, call):
    source = f"""
        from graft import flow, task

        @task
        def collected(**options):
            assert options == dict(check_delay="own")

        @flow
        {define} checks():
            {call}collected(check_delay="own")
    """
    write("own_check_delay.py", source)
    result = graft("run", "own_check_delay.py")
    assert result.code == 0, result.err
