"""The flows of `busy.py`. Each task adds a line to a store, and prints the lines of all the steps before it."""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

DATABASE = "rows.db"
STORES = ("notes", "$GRAFT_SCRATCH/parts", "src/.git", "target", "node_modules", DATABASE)
SQL = """\
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], timeout=600, isolation_level=None)
database.execute("pragma synchronous = off")
for row in database.execute(sys.argv[2]):
    print(*row)
"""
RUN_SQL = f"{sys.executable} -IS sql.py"


@dataclass
class Step:
    """A step, or a map if it has `items`. It adds to `store`, and reads what the steps in `reads` have added.

    Attributes:
        is_strict: It fails if a line is missing. Others succeed with a wrong result.
        is_inline: Its command names the stores. Others run a script, so Graft cannot tell which files they use.
    """

    name: str
    store: str
    items: int
    reads: list[Step]
    needs: set[str]
    is_strict: bool
    is_inline: bool
    keys: dict[str, object] = field(default_factory=dict)

    def read_command(self) -> str:
        if self.store.endswith(DATABASE):
            query = f"select line from lines where line like '{self.name}-%'"
            return f'test -e {self.store} && {RUN_SQL} {self.store} "{query}"'
        return f"cat {self.store}/{self.name}-*"

    def write_commands(self) -> list[str]:
        """Return commands that append, so that a step which runs again over its old files is noticed."""
        line = f"{self.name}-$ITEM"
        if self.store.endswith(DATABASE):
            statements = ("create table if not exists lines (line)", f"insert into lines values ('{line}')")
            return [f"mkdir -p {Path(self.store).parent}", *(f'{RUN_SQL} {self.store} "{sql}"' for sql in statements)]
        tag = [f"touch {self.store}/CACHEDIR.TAG"] if self.store.endswith("target") else []
        return [f"mkdir -p {self.store}", *tag, f"echo {line} >> {self.store}/{line}"]


@dataclass
class Flow:
    """A DAG. It `ignores_repeats` of a line if a kill may repeat an attempt, as it would on one machine."""

    name: str
    steps: list[Step]
    ignores_repeats: bool

    def step(self, name: str) -> Step:
        return next(step for step in self.steps if step.name == name)

    def waits_for(self, step: Step, other: Step) -> bool:
        """Return whether `step` is `other` or runs after it. The reverse order would then be a cycle."""
        names = step.needs | {step.keys.get("affinity")} - {None}
        return step is other or any(self.waits_for(self.step(name), other) for name in names)

    def write(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "sql.py").write_text(SQL)
        # A cancelled step would repeat its line in a retry.
        lines = [f'name = "{self.name}"', "fail_fast = false"]
        for step in self.steps:
            script = self._script(step)
            (directory / f"{step.name}.sh").write_text(script)
            command = script if step.is_inline else f"sh -e {step.name}.sh"
            keys = {"run": command, "needs": sorted(step.needs), "env.ITEM": "0"}
            if step.items:
                keys |= {"for_each": list(range(step.items)), "env.ITEM": "${ item }"}
            lines += (f"nodes.{step.name}.{key} = {json.dumps(value)}" for key, value in (keys | step.keys).items())
            lines.append(f'outputs.{step.name} = "${{ {step.name}.out }}"')
        (directory / "flow.toml").write_text("\n".join(lines))

    def _script(self, step: Step) -> str:
        lines = [f"probe step {self.name}-{step.name}-$ITEM", "sleep 0.05"]
        for earlier in step.reads:
            sort = "sort -u" if self.ignores_repeats else "sort"
            lines.append(f"found=$({{ {earlier.read_command()} || true; }} | {sort}); echo $found")
            if step.is_strict:
                lines.append(f"test $(echo $found | wc -w) -ge {earlier.items or 1}")
        return "\n".join([*lines, *(step.write_commands() if step.store else [])])


def generate_flow(rng: Random, name: str, *, ignores_repeats: bool) -> Flow:
    # With few kinds of stores, a remedy for one seldom hides a fault in another.
    stores = rng.sample(STORES, rng.choice([1, 2, 2]))
    steps: list[Step] = []

    def add_step(name: str, store: str, items: int, needed: list[Step]) -> None:
        reads = [step for step in steps if any(step is other or step in other.reads for other in needed)]
        needs = {step.name for step in needed}
        steps.append(Step(name, store, items, reads, needs, rng.random() < 0.4, rng.random() < 0.5))

    for number in range(rng.randint(1, 3)):
        store = rng.choice(stores)
        if not store.startswith("$") and rng.random() < 0.5:
            store = f"own{number}/{store}"
        add_step(f"s{number}", store, rng.choice([0, 0, 2, 4]), [step for step in steps if rng.random() < 0.7])
        if steps[-1].items and rng.random() < 0.25:
            steps[-1].keys["max_parallel"] = 1
    add_step("report", "", rng.choice([0, 0, 3]), list(steps))
    return Flow(name, steps, ignores_repeats)
