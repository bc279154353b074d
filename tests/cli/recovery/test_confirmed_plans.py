"""What a repair runs is the plan that the user has confirmed, or nothing, in every command and interface.

A seed generates a flow, a policy for stale steps, and edits and second runs before and after the preview. A model that
knows nothing of Graft's planner says which steps must run.
"""

import random
import re
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import trio

from graft.api.operations import Resume, Retry, Upgrade
from graft.client import Client
from graft.errors import RunConflict
from graft.use_cases.flows.loading import compile_flow
from tests.support.matrices import release_unless
from tests.support.servers import open_services
from tests.support.web_api import open_api

STEPS = ("a", "b", "c")
DAY = "2026-03-01"
SCHEDULED_RUN = f"f@{DAY}T00:00:00Z"
FLOW = "project/flow.toml"
BACKFILL = ("backfill", FLOW, "--from", DAY, "--to", DAY)

# Outside the terminal, `from` reruns a step within its run. `only` has no such form, and Python has no backfill.
COMMANDS = {
    "terminal": ("retry", "resume", "upgrade", "from", "only", "backfill"),
    "python": ("retry", "resume", "upgrade", "from"),
    "http": ("retry", "resume", "upgrade", "from", "backfill"),
}


@dataclass
class Model:
    """A flow in which `last` follows three steps, each of which reads its own file and writes the day to another."""

    needs: dict[str, list[str]]
    pure: set[str]
    policy: str | None
    adds_steps: bool
    keeps_any: bool
    stale: set[str] = field(default_factory=set)

    def plan(self):
        """Return the steps before `last` that run again, or None if the repair stops."""
        if self.policy == "keep" or not self.stale:
            return set()
        rerun = set(self.stale)
        for step in STEPS:
            if rerun.intersection(self.needs[step]):
                rerun.add(step)
        return rerun if self.adds_steps and (self.policy == "rerun" or rerun <= self.pure) else None

    def write_flow(self, last):
        lines = [
            'name = "f"',
            'params.day.type = "date"',
            'schedules = [{ cron = "@daily", params = { day = "${ schedule.date }" } }]',
        ]
        for step in STEPS:
            lines += [
                f"[nodes.{step}]",
                f"needs = {self.needs[step]}",
                f"run = 'cat {step}.in; echo $DAY > {step}.out; echo {step} >> ../ledger'",
                'env.DAY = "${ params.day }"',
                'effect = "pure"' * (step in self.pure),
            ]
        Path(FLOW).write_text("\n".join([*lines, "[nodes.last]", f"needs = {list(STEPS)}", last]))


def take_ledger():
    steps = Path("ledger").read_text().split()
    Path("ledger").write_text("")
    return sorted(steps)


class Terminal:
    def __init__(self, graft, command, policy):
        self._graft = graft
        stale = ("--stale", policy) if policy else ()
        partial = ("run", FLOW, "--day", DAY, f"--{command}", "last", *["--accept-changed"] * (policy == "keep"))
        self._preview = "--dry-run" if command in ("from", "only") else "--plan"
        self._arguments = {
            "retry": ("retry", "r", *stale),
            "resume": ("resume", "r", "--no-wait", *stale),
            "upgrade": ("upgrade", "r", "--to", FLOW, *stale),
            "backfill": (*BACKFILL, "--rerun", "failed", *stale),
        }.get(command, partial)

    def preview(self):
        result = self._graft(*self._arguments, self._preview)
        match = re.search(r"--plan-digest (\w+)", result.err)
        return match[1] if match else "none", result.code != 0

    def confirm(self, digest):
        return self._graft(*self._arguments, "--plan-digest", digest).code in (0, 3)


class Remote:
    """An interface to a server, which runs only during a call."""

    def __init__(self, graft, command, policy):
        self.command = command
        self.policy = policy
        self.run_id = SCHEDULED_RUN if command == "backfill" else "r"

    def preview(self):
        return trio.run(self._call, self.send_preview)

    def confirm(self, digest):
        return trio.run(self._call, self.send_confirmation, digest)

    async def _call(self, method, *arguments):
        async with open_api(Path.cwd()) as api, self.connect(api) as client:
            result = await method(client, *arguments)
            if result is True:
                await api.engine.wait(self.run_id)
            return result


class Python(Remote):
    @asynccontextmanager
    async def connect(self, api):
        async with open_services(api.engine) as address, Client(address) as client:
            yield client

    @property
    def path(self):
        return "last" if self.command == "from" else None

    async def send_preview(self, client):
        requests = {"resume": Resume("r"), "upgrade": Upgrade("r", compile_flow(FLOW).plan)}
        preview = await client.preview(requests.get(self.command, Retry("r", self.path)), on_stale=self.policy)
        return preview.digest, bool(preview.stale)

    async def send_confirmation(self, client, digest):
        options = {"on_stale": self.policy, "digest": digest}
        try:
            if self.command == "resume":
                await client.resume("r", **options)
            elif self.command == "upgrade":
                await client.upgrade("r", compile_flow(FLOW).plan, **options)
            else:
                await client.retry("r", self.path, **options)
        except RunConflict:
            return False
        return True


class Http(Remote):
    @asynccontextmanager
    async def connect(self, api):
        yield api

    @property
    def options(self):
        backfill = {"start": DAY, "end": DAY, "rerun": "failed"}
        options = {"upgrade": {"version": 0}, "from": {"path": "last"}, "backfill": backfill}.get(self.command, {})
        return options | ({"on_stale": self.policy} if self.policy else {})

    @property
    def url(self):
        return {"resume": "/runs/r/resume", "backfill": "/schedules/f/backfill"}.get(self.command, "/runs/r/retry")

    async def send_preview(self, api):
        if self.command == "backfill":
            (item,) = (await api.read(self.url, **self.options))["items"]
            return item["digest"] or "none", bool(item["refusal"])
        preview = await api.read(f"{self.url}-preview", **self.options)
        return preview["digest"], bool(preview["stale"])

    async def send_confirmation(self, api, digest):
        if self.command == "backfill":
            return bool((await api.post_ok(self.url, **self.options, digests={self.run_id: digest})).json()["rerun"])
        response = await api.post(self.url, json={**self.options, "digest": digest})
        assert response.is_success or response.status_code == 409, response.text
        return response.is_success


INTERFACES = {"terminal": Terminal, "python": Python, "http": Http}
FORMS = [(interface, command) for interface, commands in COMMANDS.items() for command in commands]


def generate_model(rng, interface, command):
    is_partial = interface == "terminal" and command in ("from", "only")
    return Model(
        needs={step: [other for other in STEPS[:index] if rng.random() < 0.4] for index, step in enumerate(STEPS)},
        pure={step for step in STEPS if rng.random() < 0.75},
        policy=rng.choice([None, None, "keep", None if is_partial else "rerun"]),
        adds_steps=command != "only",
        keeps_any=is_partial,
    )


def start_first_run(graft, model, interface, command):
    Path("project").mkdir()
    for step in STEPS:
        Path(f"project/{step}.in").write_text("first")
    works = "run = 'echo last >> ../ledger'"
    fails = "run = 'echo last >> ../ledger; test -e ../repaired'"
    model.write_flow({"resume": "wait = 'approval'", "from": works, "only": works}.get(command, fails))
    graft(*(BACKFILL if command == "backfill" else ("run", FLOW, "--day", DAY, "--id", "r")))
    assert set(take_ledger()) >= set(STEPS)
    if command == "upgrade":
        model.write_flow(works)
    Path("repaired").touch()
    if interface == "http" and command in ("upgrade", "backfill"):
        assert graft("deploy", FLOW, "--no-bundle").code == 0


def disturb(rng, graft, model):
    """Edit an input, run the flow for another day, or do nothing."""
    kind = rng.choice(["nothing", "nothing", "edit", "edit", "second run"])
    if kind == "edit":
        step = rng.choice(STEPS)
        Path(f"project/{step}.in").write_text(str(rng.random()))
        model.stale.add(step)
    elif kind == "second run":
        graft("run", FLOW, "--day", "2020-01-01")
        assert set(take_ledger()) >= set(STEPS)
        model.stale.update(STEPS)


# For each form, a seed that changes the stale steps after the preview. Some others rerun a stale step as confirmed.
CI_SEEDS = {8, 24, 26, 52, 63, 94, 107, 111, 132, 133, 224, 230, 265, 270, 271} | {3, 6, 7, 14, 15, 20, 43}


@pytest.mark.slow
@pytest.mark.parametrize("seed", release_unless(sorted({*range(120), *CI_SEEDS}), CI_SEEDS.__contains__))
def test_a_repair_runs_the_confirmed_plan_or_nothing(graft, monkeypatch, seed):
    monkeypatch.setenv("GRAFT_DATA", "data")
    rng = random.Random(seed)
    interface, command = FORMS[seed % len(FORMS)]
    model = generate_model(rng, interface, command)
    start_first_run(graft, model, interface, command)
    user = INTERFACES[interface](graft, command, model.policy)

    disturb(rng, graft, model)
    digest, stops = user.preview()
    confirmed = model.plan()
    known = set(model.stale)
    assert (stops, take_ledger()) == (confirmed is None, [])

    disturb(rng, graft, model)
    is_accepted = user.confirm(digest)
    # The choice to keep stale steps holds only for those of the preview. `--accept-changed` accepts any.
    is_same = model.plan() == confirmed and (model.policy != "keep" or model.keeps_any or model.stale == known)
    assert is_accepted == (is_same and confirmed is not None), (interface, command, model)
    last = [] if command == "resume" else ["last"]
    assert take_ledger() == ([*sorted(confirmed), *last] if is_accepted else [])
