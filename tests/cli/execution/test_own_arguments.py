"""A step option does not capture a task's own argument of the same name."""

import pytest


@pytest.mark.parametrize(
    ("define", "call", "parameter"), [("def", "", "check_delay"), ("async def", "await ", "**options")]
)
def test_check_delay_reaches_a_task(graft, write, define, call, parameter):
    source = f"""
        from graft import flow, task

        @task
        def collected({parameter}):
            assert "own" in str(locals())

        @flow
        {define} checks():
            {call}collected(check_delay="own")
    """
    write("own_check_delay.py", source)
    result = graft("run", "own_check_delay.py")
    assert result.code == 0, result.err
