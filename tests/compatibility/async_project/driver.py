"""Drive the runs through the library of whichever Graft is installed: `python driver.py start|finish NAME...`.

The runs are local, unless `GRAFT_SERVER` is set. `finish` prints the outcome of each, as JSON.
"""

import contextlib
import json
import os
import sys

import graft
from graft.errors import GraftError

TIMEOUT_SECONDS = 300


def start(name):
    flow = "history" if "GRAFT_SERVER" in os.environ else "histories.py:history"
    run = graft.start(flow, {"name": name}, id=name)
    if name == "failed":
        with contextlib.suppress(graft.RunFailed):
            run.result()
        return
    if name == "signals":
        run.signal("point", {"name": "ada", "balance": "1.50"})
        run.signal("number", "not a number")
        run.signal("buffered", "kept")
        run.signal("sent")
    if name == "requests":
        run.request("add", 1, id="answered")
        with contextlib.suppress(TimeoutError):
            run.request("add", 2, id="held", timeout=1)
    state = run.state()
    while not state.get("paused"):
        if state.is_finished:
            raise AssertionError(f"{name} has returned {run.result()!r}")
        state = run.state(after=state.version, timeout=TIMEOUT_SECONDS)


def wake(name):
    run = graft.get_run(name)
    if name == "failed":
        run.retry()
    elif name == "cancelled_later":
        run.cancel()
    elif name == "approvals":
        run.approve("review")
    else:
        run.signal("go")


def outcome_of(name):
    run = graft.get_run(name)
    outcome = {}
    try:
        if name == "requests":
            sent = {"answered": 1, "held": 2, "new": 3}
            outcome["replies"] = [run.request("add", n, id=id, timeout=TIMEOUT_SECONDS) for id, n in sent.items()]
        outcome["result"] = run.result(TIMEOUT_SECONDS)
    except graft.RunCancelled:
        outcome["error"] = "cancelled"
    except graft.RunFailed as failure:
        outcome["error"] = failure.error.type
        print(name, failure, file=sys.stderr)
    except (GraftError, TimeoutError) as error:
        return {"stuck": str(error)}
    outcome["state"] = {field: value for field, value in run.state().items() if field != "paused"}
    outcome["chunks"] = [item.data for item in run.stream(follow=False)]
    return {key: value for key, value in outcome.items() if value or key == "result"}


def main(command, *names):
    if command == "start":
        for name in names:
            start(name)
        return
    outcomes = {}
    for name in names:
        try:
            wake(name)
        except GraftError as error:
            outcomes[name] = {"stuck": str(error)}
    print(json.dumps({name: outcomes.get(name) or outcome_of(name) for name in names}))


if __name__ == "__main__":
    main(*sys.argv[1:])
