"""Small random pipelines, as plain data. `sources.py` turns them into files.

A flow has few features, because one fault hides others: a warning about an upstream step excuses a wrong result.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import pairwise
from random import Random

EFFECTS = ("ordinary", "cached", "pure", "once", "undo")
STRUCTURES = ("map", "gather", "group", "subflow", "state", "condition", "keep_going", "cleanup")
ITEMS = ("a", "b")


@dataclass(frozen=True)
class Link:
    """A dependency on the step `source`.

    `kind` is how the data travels:

    - `result`: as a string.
    - `stored`: as stored copies of the declared output files.
    - `named`: the step has a plain `needs`, and opens the files by their literal names.
    - `path`: the step opens the file at `source.out.path`.
    - `listed`: the step opens the paths in `json(source.out)`, where Graft does not look for names.
    - `order`: the step has a plain `needs`, and takes no data.

    `cleanup` is `rm` or `sed` if the step removes or rewrites the file after reading it.
    """

    source: Step
    kind: str
    cleanup: str = ""

    @property
    def opens_originals(self) -> bool:
        return self.kind in ("named", "path", "listed")


@dataclass(eq=False)
class Step:
    """A command or a function, whose value spells out everything that went into it."""

    number: int
    scope: str = ""  # the name of the enclosing group or sub-flow
    language: str = "shell"  # or "script" or "python", whose code is in a separate file
    effect: str = "ordinary"
    is_map: bool = False
    source: str = ""  # the stem of the source file that it reads
    reads_param: bool = False
    output: str = ""  # "redirected" for `>`, or "declared" for `output = "file"`
    links: list[Link] = field(default_factory=list, repr=False)
    updates_state: bool = False
    reads_state: bool = False
    condition: str = ""  # "param", or "result" to test the result of its first link

    @property
    def name(self) -> str:
        return f"step{self.number}"

    @property
    def node(self) -> str:
        """The name of the top-level node that is or contains the step."""
        return self.scope or self.name

    @property
    def path(self) -> str:
        return f"{self.scope}/{self.name}" if self.scope else self.name

    @property
    def code_file(self) -> str:
        return {"shell": "", "script": f"code{self.number}.sh", "python": f"code{self.number}.py"}[self.language]

    @property
    def definition_file(self) -> str:
        return f"{self.scope}.toml" if self.scope.startswith("subflow") else "flow.toml"

    @property
    def tasks(self) -> list[Task]:
        return [Task(self, item) for item in (ITEMS if self.is_map else [""])]


@dataclass(frozen=True)
class Task:
    """A step, or one item of a map."""

    step: Step
    item: str

    @property
    def path(self) -> str:
        return f"{self.step.path}[{self.item}]" if self.item else self.step.path

    @property
    def label(self) -> str:
        """The task's name in the call log."""
        return self.step.name + self.item

    @property
    def source_file(self) -> str:
        return f"{self.step.source}{self.item}.src" if self.step.source else ""

    @property
    def output_file(self) -> str:
        return f"out{self.step.number}{self.item}.txt" if self.step.output else ""


@dataclass
class Flow:
    """Steps in an order in which they can run."""

    steps: list[Step]
    fail_fast: bool = True

    @property
    def tasks(self) -> list[Task]:
        return [task for step in self.steps for task in step.tasks]

    @property
    def nodes(self) -> list[str]:
        return list(dict.fromkeys(step.node for step in self.steps))

    @property
    def updaters(self) -> list[Task]:
        return [task for task in self.tasks if task.step.updates_state]

    def steps_of(self, node: str) -> list[Step]:
        return [step for step in self.steps if step.node == node]

    def tasks_of(self, node: str) -> set[Task]:
        return {task for task in self.tasks if task.step.node == node}

    def outer_links(self, node: str) -> list[Link]:
        """Return the links from the steps of `node` to those of other nodes."""
        return [link for step in self.steps_of(node) for link in step.links if link.source.node != node]

    def parents(self, task: Task) -> set[Task]:
        """Return the tasks that `task` waits for directly. Top-level nodes wait for each other as a whole."""
        inner = {parent for link in task.step.links for parent in link.source.tasks}
        return inner.union(*(self.tasks_of(link.source.node) for link in self.outer_links(task.step.node)))

    def with_ancestors(self, tasks: Iterable[Task]) -> set[Task]:
        closure = set(tasks)
        for task in reversed(self.tasks):
            if task in closure:
                closure |= self.parents(task)
        return closure

    def with_dependents(self, tasks: Iterable[Task]) -> set[Task]:
        closure = set(tasks)
        for task in self.tasks:
            if self.parents(task) & closure:
                closure.add(task)
        return closure


def generate_flow(rng: Random) -> Flow:
    structures = rng.sample(STRUCTURES, rng.choice([0, 1, 1, 2]))
    steps = [Step(number) for number in range(1, rng.randint(3, 6) + 1)]
    flow = Flow(steps, fail_fast="keep_going" not in structures)
    _choose_structure(rng, steps, structures)
    _choose_behaviour(rng, steps)
    # Chance would rarely give the first step the kind of file that these features need.
    if "gather" in structures and not steps[0].scope:
        steps[0].is_map = True
        _make_writer(steps[0], "declared")
        steps[0].effect = "cached"
        steps[1].effect = "ordinary"
    elif "cleanup" in structures:
        _make_writer(steps[0], "redirected")
    for index, step in enumerate(steps[1:], start=1):
        # Most flows are nearly chains, so that a change has far to travel.
        sources = [steps[index - 1] if rng.random() < 0.7 else rng.choice(steps[:index])]
        if rng.random() < 0.3:
            sources.append(rng.choice(steps[:index]))
        step.links = [Link(source, _choose_link_kind(rng, source, step)) for source in dict.fromkeys(sources)]
    if "condition" in structures:
        _add_condition(rng, steps)
    if "state" in structures:
        _add_state(rng, flow)
    if "cleanup" in structures:
        _add_cleanup(rng, steps)
    return flow


def _choose_structure(rng: Random, steps: list[Step], structures: list[str]) -> None:
    """Make scopes and maps. The last step stays a plain top-level node."""
    for kind in ("group", "subflow"):
        pairs = [pair for pair in pairwise(steps[:-1]) if not any(step.scope for step in pair)]
        if kind in structures and pairs:
            first, second = rng.choice(pairs)
            first.scope = f"{kind}{first.number}"
            second.scope = first.scope
    plain = [step for step in steps[:-1] if not step.scope]
    if "map" in structures and plain:
        rng.choice(plain).is_map = True


def _choose_behaviour(rng: Random, steps: list[Step]) -> None:
    effects = rng.choices(EFFECTS, weights=[3, 5, 2, 1, 1], k=2)
    languages = ["shell", rng.choice(["shell", "script", "python"])]
    outputs = rng.choices(["", "redirected", "declared"], k=2)
    for step in steps:
        step.effect = rng.choice([*effects, *effects, "ordinary"])
        step.language = rng.choice(languages)
        step.output = rng.choice(outputs)
        if step.language == "python" and step.output:
            step.output = "redirected"
        step.reads_param = rng.random() < (0.7 if step.number == 1 else 0.2)
        if step.number == 1 or rng.random() < 0.4:
            step.source = f"in{rng.choice([1, step.number, step.number])}"
    # A cache hit cannot fail or be killed, so histories need a late step that always runs.
    if steps[-1].effect == "cached":
        steps[-1].effect = "ordinary"


def _make_writer(step: Step, output: str) -> None:
    step.language = "shell"
    step.output = output
    step.reads_param = True


def _choose_link_kind(rng: Random, source: Step, reader: Step) -> str:
    if source.output != "declared":
        return rng.choice(["named", "named", "named", "result"]) if source.output else "result"
    if source.scope != reader.scope:
        return "named"
    if not source.is_map:
        return rng.choice(["stored", "stored", "named", "path"])
    # The key of a cached reader would not cover the files that it finds in JSON.
    if reader.language == "python" or reader.effect == "cached":
        return rng.choice(["stored", "named"])
    return rng.choice(["listed", "listed", "listed", "stored", "named"])


def _add_condition(rng: Random, steps: list[Step]) -> None:
    """Make one top-level step conditional. Its readers take its result, which has a default."""
    candidates = [step for step in steps[1:-1] if not step.scope and not step.is_map]
    if not candidates:
        return
    step = rng.choice(candidates)
    step.output = ""
    tests_result = step.links[0].kind == "result" and rng.random() < 0.6
    step.condition = "result" if tests_result else "param"
    for reader in steps:
        reader.links = [Link(step, "result") if link.source is step else link for link in reader.links]


def _add_state(rng: Random, flow: Flow) -> None:
    """Let some steps update the state, and the last step read it after all of them."""
    *others, reader = flow.steps
    candidates = [step for step in others if step.definition_file == "flow.toml" and not step.condition]
    for step in reversed(candidates):
        if rng.random() < 0.7:
            step.updates_state = True
            reader.reads_state = True
            if step.effect == "cached":
                step.effect = "pure"
            if step.tasks[0] not in flow.with_ancestors(reader.tasks):
                reader.links.append(Link(step, "order"))


def _add_cleanup(rng: Random, steps: list[Step]) -> None:
    """Let the only reader of a temporary file remove or rewrite it."""
    for source in steps:
        readers = [(step, link) for step in steps for link in step.links if link.source is source]
        if source.output != "redirected" or len(readers) != 1:
            continue
        ((reader, link),) = readers
        if link.kind == "named" and reader.language != "python" and reader.effect != "cached" and not reader.is_map:
            reader.links[reader.links.index(link)] = Link(source, "named", rng.choice(["rm", "sed"]))
