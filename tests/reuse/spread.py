"""Generated flows on three members, with forced spreading: `python -m tests.reuse.spread --fresh --budget 1200`."""

from __future__ import annotations

import random
import sys
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from graft.statuses import FINAL
from graft_dsl import compile_file
from tests.reuse.clean_runs import clean_run, comparable, expected_output, read_files, read_plan, state_notes
from tests.reuse.cluster_sweep import Mismatch, Sweep
from tests.reuse.flows import Flow, Task, generate_flow
from tests.reuse.sources import render_project
from tests.reuse.spread_cluster import MEMBERS, Cluster
from tests.support.waiting import until

# The attempt is repeated, the run is retried, or the member is killed and comes back at once or after the run.
FAULTS = ("none", "attempt", "retry", "restart", "outage")
# Each seed's flow has a step with one of these, which chance alone would make too rare.
FEATURES = {
    "anything": lambda step: True,
    "function": lambda step: step.language == "python" and step.output,
    "map": lambda step: step.is_map and step.output,
    "sub-flow": lambda step: step.scope.startswith("subflow") and step.output,
    "directory": lambda step: step.output == "directory",
    "deletion": lambda step: step.cleanup or any(link.cleanup for link in step.links),
}
RETRIES = '\n[defaults]\nretry = { attempts = 2, initial = "1ms" }\n'

# These steps add modes, times, links and the scratch directory. At the end, each member hands in its copy.
EXTRA_STEPS = """
[nodes.plant]
run = '''
mkdir -p extra/empty "$GRAFT_SCRATCH/deep"
echo 'echo tool' > extra/tool
echo note > "$GRAFT_SCRATCH/deep/note"
echo gone > "$GRAFT_SCRATCH/gone"
ln -sf "$GRAFT_SCRATCH/deep/note" extra/absolute
ln -sf nowhere extra/relative
'''

[nodes.change]
needs = ["plant"]
run = '''
chmod 750 extra/tool
touch -t 200102030405 extra/tool
ln -sf tool extra/relative
rm -f extra/bundled "$GRAFT_SCRATCH/gone"
'''

[finally.audit]
needs = %s
for_each = ["x", "y", "z"]
each_key = "${ item }"
env = { PART = "${ item }" }
retry = { attempts = 1 }
run = '''
probe audit $PART
echo $(ls extra; ls "$GRAFT_SCRATCH"; extra/relative; cat extra/absolute; date -r extra/tool +%%Y) \\
  $(ls -l extra/tool | cut -c1-10) > "$(dirname "$(command -v probe)")/../seed/extras-$PART"
'''
"""
EXTRAS = "absolute empty relative tool deep tool note 2001 -rwxr-x---\n"
AUDITS = "xyz"


@dataclass
class Scenario:
    """A flow and its param. The first attempt of `victim` meets the `fault`."""

    flow: Flow
    mode: str
    fault: str
    victim: Task


def generate_scenario(seed: int) -> Scenario:
    rng = random.Random(seed)
    feature = rng.choice(list(FEATURES.values()))
    flow = generate_flow(rng)
    while not any(map(feature, flow.steps)):
        flow = generate_flow(rng)
    if flow.has_gate:
        flow.theme = ""
    fault = rng.choices(FAULTS, weights=[2, 4, 4, 3, 1])[0]
    candidates = [task for task in flow.tasks if not task.step.condition]
    victim = rng.choices(
        candidates, weights=[5 if task.output_file and feature(task.step) else 1 for task in candidates]
    )[0]
    # What follows avoids the runs that would fail on one member too.
    if fault == "retry" and flow.cleanup:
        fault = "attempt"
    if fault == "attempt" and victim.step.effect == "once":
        victim.step.effect = "ordinary"
    if any(map(FEATURES["deletion"], flow.steps)):
        # A step cannot be repeated after its input has been removed, so it must be neither cancelled nor undone.
        flow.fail_fast = False
        for step in flow.steps:
            step.effect = step.effect.replace("undo", "ordinary")
    return Scenario(flow, rng.choice("xy"), fault, victim)


def write_project(scenario: Scenario, directory: Path) -> None:
    files = render_project(scenario.flow, directory) | {"extra/bundled": "bundled\n"}
    files["flow.toml"] += EXTRA_STEPS % (["tidy"] if scenario.flow.cleanup else [])
    if scenario.fault == "attempt":
        files[scenario.victim.step.definition_file] += RETRIES
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def fault_script(scenario: Scenario) -> str:
    """Return a script that leaves the victim's output half-written, and then fails or waits for its member's death."""
    output = scenario.victim.output_file
    lines = []
    if output.endswith(".d"):
        lines.append(f"mkdir -p {output}; printf half > {output}/1; printf half > {output}/partial")
    elif output:
        lines.append(f"printf half > {output}")
    if scenario.fault != "attempt":
        lines.append('echo "fault $member" >> "$root/seed/calls"')
    if scenario.fault in ("restart", "outage"):
        lines.append('while test -e "$root/seed/fault"; do sleep 0.05; done')
    return "\n".join([*lines, "exit 1\n"])


async def check_seed(cluster: Cluster, seed: int) -> list[str]:
    """Run a seed's flow with its fault, and again if it has cached steps. Return the fault, or raise Mismatch."""
    scenario = generate_scenario(seed)
    fault = scenario.fault
    directory = cluster.root / "seed"
    write_project(scenario, directory / "project")
    await cluster.client.uncache()
    await _check_run(cluster, scenario, f"seed-{seed}", seed)
    if any(step.effect == "cached" for step in scenario.flow.steps):
        scenario.fault = "none"
        await _check_run(cluster, scenario, f"seed-{seed}-cached", seed + 1)
    return [fault]


async def _check_run(cluster: Cluster, scenario: Scenario, run_id: str, first_turn: int) -> None:
    client = cluster.client
    directory = cluster.root / "seed"
    (directory / "calls").write_text("")
    if scenario.fault != "none":
        (directory / f"fault-{scenario.victim.label}").write_text(fault_script(scenario))
    nodes = [task.step.name for task in scenario.flow.tasks]
    cluster.orders[run_id] = [""] * (first_turn % len(MEMBERS)) + [*nodes, "tidy", "audit", "plant", "change"]
    plan = compile_file(directory / "project/flow.toml").plan
    await client.start(plan, {"mode": scenario.mode}, bundle=directory / "project", run_id=run_id)

    async def is_held_or_over() -> bool:
        return "fault" in dict(_read_calls(directory)) or (await client.summary(run_id)).status == "failed"

    killed = None
    if scenario.fault in ("restart", "outage"):
        await until(is_held_or_over)
        if killed := dict(_read_calls(directory)).get("fault"):
            await cluster.kill(killed)
            (directory / "fault").unlink()
    if killed and scenario.fault == "restart":
        cluster.start(killed)
    view = await client.wait(run_id)
    if killed and scenario.fault == "outage":
        cluster.start(killed)
    await cluster.wait_for_all()
    if killed and scenario.fault == "outage" and scenario.victim.step.effect == "once":
        # The step is uncertain until its member is back, and has confirmed that the attempt is over.
        async def is_over() -> bool:
            return (await client.summary(run_id)).status in FINAL

        await until(is_over)
        view = await client.wait(run_id)
    if scenario.fault == "retry":
        _expect("the status before the retry", (view.status, view.file_warnings), ("failed", ()))
        await client.retry(run_id)
        view = await client.wait(run_id)
    _expect("the warnings about files", view.file_warnings, ())
    _expect("the status", (view.status, view.error), ("succeeded", None))
    _compare_with_model(scenario, view.outputs, directory)
    _check_spreading(scenario, _read_calls(directory))


def _compare_with_model(scenario: Scenario, outputs: dict, directory: Path) -> None:
    flow = scenario.flow
    sources = read_files(directory / "project")
    results, files = clean_run(flow, read_plan(flow, sources), scenario.mode, sources)
    for step in flow.steps:
        _expect(f"the result of {step.path}", comparable(outputs[step.name]), expected_output(step, results))
    if flow.updaters:
        _expect("the state", outputs["notes"], state_notes(flow, results))
    for part in AUDITS:
        found = read_files(directory / f"copy-{part}")
        for name in sorted(found.keys() | files.keys()):
            _expect(f"{name} in audit[{part}]", found.get(name), files.get(name))
        _expect(f"the extras in audit[{part}]", (directory / f"extras-{part}").read_text(), EXTRAS)
        (directory / f"extras-{part}").unlink()


def _check_spreading(scenario: Scenario, calls: list[tuple[str, str]]) -> None:
    """Check where the steps really ran. A kill or a failure of the run disturbs the turns of the later ones."""
    labels = [label for label, _ in calls]
    orderly = calls[: labels.index("fault")] if "fault" in labels else calls
    first_members = dict(reversed(orderly))
    for one, other in pairwise(task.label for task in scenario.flow.tasks):
        if one in first_members and first_members[one] == first_members.get(other):
            raise Mismatch(f"{one} and {other} ran on the same member: {calls}")
    if scenario.fault != "none":
        members = {member for label, member in calls if label == scenario.victim.label}
        _expect(f"whether the victim has moved in {calls}", len(members) > 1, True)
    if scenario.fault not in ("restart", "outage"):
        _expect("the audited members", {dict(calls)[part] for part in AUDITS}, set(MEMBERS))


def _read_calls(directory: Path) -> list[tuple[str, str]]:
    """Return the label and the member of each call of the probe."""
    return [tuple(line.split()) for line in (directory / "calls").read_text().splitlines()]


def _expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Mismatch(f"{what}: expected {expected!r}, got {actual!r}")


sweep = Sweep(check_seed)

if __name__ == "__main__":
    sys.exit(sweep.main("python -m tests.reuse.spread", __doc__))
