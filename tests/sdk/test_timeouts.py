"""Handles inside and outside flows, the library and the client take the same durations."""

import inspect
import math
from datetime import timedelta
from fractions import Fraction
from functools import partial

import pytest

import graft
from graft.api.handles import AsyncHandle
from graft.async_flows.peers.handles import RunHandle
from graft.plan.durations import check_timeout
from graft.testing import play

INVALID = [
    ("soon", ValueError, "'soon' is not a duration: expected a number and a unit"),
    ("30", ValueError, "'30' is not a duration"),
    ("99999w", ValueError, "'99999w' is longer than a century"),
    (math.nan, TypeError, "expected seconds, a timedelta or a string"),
    ([1], TypeError, "expected seconds"),
    (True, TypeError, "expected seconds"),
]


@graft.flow
async def waiting():
    return await graft.signal("go")


@graft.flow
async def impatient():
    run = await graft.astart(waiting)
    errors = []
    for timeout in ("3d", timedelta(minutes=1), "soon"):
        try:
            await run.result(timeout)
        except (TimeoutError, ValueError) as error:
            errors.append(str(error))
    await run.signal("go")
    await run.result()
    return errors


@pytest.mark.parametrize("handle", [graft.Run, graft.AsyncRun, RunHandle])
@pytest.mark.parametrize("method", [name for name in vars(AsyncHandle) if not name.startswith("_")])
def test_a_handle_has_the_parameters_of_the_protocol(handle, method):
    expected = inspect.signature(getattr(AsyncHandle, method)).parameters
    assert inspect.signature(vars(handle)[method]).parameters == expected


@pytest.mark.parametrize(
    ("timeout", "seconds"),
    [
        (None, None),
        ("1m 30s", 90),
        (timedelta(hours=1), 3600),
        (Fraction(1, 2), 0.5),
        (-1, 0),
        (math.inf, math.inf),
    ],
)
def test_a_timeout_is_converted_to_seconds(timeout, seconds):
    assert check_timeout(timeout) == seconds


def test_timeouts_in_a_flow():
    days, minute, invalid = play(impatient, answers=[]).result()
    assert "in 259200 s" in days
    assert "in 60 s" in minute
    assert invalid.startswith("`timeout`: 'soon' is not a duration")


@pytest.fixture
def data(tmp_path):
    yield tmp_path / "data"
    graft.shutdown()


@pytest.mark.slow
def test_timeouts_outside_a_flow(tmp_path, data):
    flow = tmp_path / "idle.py"
    flow.write_text("import graft\n\n@graft.flow\nasync def idle():\n    return await graft.signal('go')\n")
    run = graft.start(flow, id="idle", data=data)
    calls = [
        run.result,
        partial(run.state, after=0),
        partial(run.request, "ask"),
        partial(graft.request_with_start, flow, "ask", id="idle", data=data),
    ]
    for call in calls:
        for timeout in ("10ms", timedelta(milliseconds=10)):
            with pytest.raises(TimeoutError, match=r"0\.01 s"):
                call(timeout=timeout)
        for timeout, error, message in INVALID:
            with pytest.raises(error, match=f"`timeout`: {message}"):
                call(timeout=timeout)
    run.signal("go", 7)
    assert run.result(timeout="3d") == 7


@pytest.mark.parametrize(("value", "error", "message"), INVALID)
async def test_the_client_names_an_invalid_timeout(tmp_path, value, error, message):
    address = f"unix:{tmp_path}/socket"
    for name in ("patience_seconds", "call_seconds"):
        with pytest.raises(error, match=f"`{name}`: {message}"):
            graft.Client(address, **{name: value})
    client = graft.Client(address, patience_seconds="1m", call_seconds=timedelta(seconds=5))
    calls = [
        partial(client.wait_many, ["run"]),
        partial(client.published, "run"),
        partial(client.reply, "run", "request"),
        partial(client.stream_page, "run"),
    ]
    for call in calls:
        with pytest.raises(error, match=f"`wait_seconds`: {message}"):
            await call(wait_seconds=value)
