"""Small random pipelines, as plain data. `sources.py` turns them into files.

A flow has few features, because one fault hides others: a warning about an upstream step excuses a wrong result.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import pairwise
from random import Random

EFFECTS = ("ordinary", "cached", "pure", "once", "undo")
STRUCTURES = ("map", "gather", "group", "subflow", "state", "condition", "keep_going", "cleanup")
# A flow has at most one theme, and then at most one structure.
THEMES = ("", "unnamed files", "input directories", "output directories", "cleanup step", "approval", "overlap")
OPENERS = ("sh", "py", "pl", "awk")
ITEMS = ("a", "b")
VARIABLE = "FLAVOR"
# The themes in which steps share a by-product, with its path.
BY_PRODUCTS = {"status file": "status.log", "work directory": "work/rows.log", "clean build": "work/rows.log"}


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


@dataclass(frozen=True)
class Cleanup:
    """The removal of the files of `source`: by `name`, by `pattern`, or in a `script` that computes their names."""

    source: Step
    style: str

    @property
    def files(self) -> list[str]:
        return [task.output_file for task in self.source.tasks]


@dataclass(frozen=True)
class Sharing:
    """A step's operations on the by-product `file`, in order."""

    file: str
    is_named: bool
    reads: bool = False
    write: str = ""  # ">" or ">>"
    removes: bool = False  # the file's directory
    empties: str = ""  # that directory, before all else: as a `tree`, by a `pattern` or with `find`
    adds_asset: bool = False  # a file in that directory, which is named after the content of the step's source
    packs: bool = False  # It reads all the files in that directory.

    @property
    def is_restorable(self) -> bool:
        """Whether the cache promises hits. It does not for a named file, or one that is both an input and an output."""
        return not self.is_named and not (self.reads and self.write)


@dataclass(eq=False)
class Step:
    """A command or a function, whose value spells out everything that went into it."""

    number: int
    scope: str = ""  # the name of the enclosing group or sub-flow
    language: str = "shell"  # or "script" or "python", whose code is in a separate file
    effect: str = "ordinary"
    is_map: bool = False
    source: str = ""  # the stem of the source file that it reads
    source_directory: str = ""  # "inside" or "outside" the project, if the source is a directory
    opener: str = ""  # the language of the script that opens its files, which the step then does not name
    reads_param: bool = False
    reads_variable: bool = False  # an inherited one, which only a file that it reads names
    blinds_tracer: bool = False
    sharing: Sharing | None = None
    output: str = ""  # "redirected" for `>`, "declared" for `output = "file"`, or "directory" for `output = "files"`
    cleanup: Cleanup | None = field(default=None, repr=False)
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
    def declares_output(self) -> bool:
        return self.output in ("declared", "directory")

    @property
    def has_unnamed_inputs(self) -> bool:
        return bool(self.opener) or self.reads_variable or any(link.kind == "listed" for link in self.links)

    @property
    def has_gap(self) -> bool:
        """Whether the cache cannot see all that it does."""
        is_untraced = os.environ.get("GRAFT_OBSERVE") == "off" and self.language != "python"
        return self.effect == "cached" and (self.blinds_tracer or is_untraced)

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
    """A step, or one item of a map.

    Its source or its output may be a directory, whose name ends in `.d`. That has the file `1`, and at times `2`.
    """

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
        suffix = "d" if self.step.source_directory else "src"
        return f"{self.step.source}{self.item}.{suffix}" if self.step.source else ""

    @property
    def source_path(self) -> str:
        return f"../outside/{self.source_file}" if self.step.source_directory == "outside" else self.source_file

    @property
    def output_file(self) -> str:
        suffix = "d" if self.step.output == "directory" else "txt"
        return f"out{self.step.number}{self.item}.{suffix}" if self.step.output else ""


@dataclass
class Flow:
    """Steps in an order in which they can run."""

    steps: list[Step]
    fail_fast: bool = True
    theme: str = ""
    cleanup: Cleanup | None = None  # in `finally`

    @property
    def has_gate(self) -> bool:
        """Whether the node `gate` precedes the last step: an approval, or a command that a history can hold up."""
        return self.theme in ("approval", "overlap")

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


def generate_flow(rng: Random, theme: str = "") -> Flow:
    """Return a flow with one of `THEMES`, unless `theme` is `variable`, `gap` or one of `BY_PRODUCTS`."""
    theme = theme or rng.choice(["", *THEMES])
    structures = rng.sample(STRUCTURES, rng.choice([0, 1] if theme else [0, 1, 1, 2]))
    if theme in ("cleanup step", "approval", "overlap"):
        # These add plain dependencies, which a skipped step would not satisfy, and decide who reads the first file.
        structures = [name for name in structures if name not in ("condition", "cleanup")]
    if theme in BY_PRODUCTS:
        # The steps must take turns with the file.
        structures = [name for name in structures if name in ("group", "subflow")]
    steps = [Step(number) for number in range(1, rng.randint(3, 6) + 1)]
    flow = Flow(steps, fail_fast="keep_going" not in structures, theme=theme)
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
    _choose_files(rng, steps, theme)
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
    if theme == "cleanup step":
        _add_cleanup_step(rng, flow)
    if flow.has_gate:
        _add_gate(flow)
    if theme in BY_PRODUCTS:
        _add_by_product(rng, flow)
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


def _choose_files(rng: Random, steps: list[Step], theme: str) -> None:
    """Give the steps the kinds of files that the theme is about."""
    first = steps[0]
    if theme in ("unnamed files", "gap"):
        first.effect = "cached"
        # Graft promises nothing about the unnamed files of other steps.
        for step in steps:
            if step.effect == "cached":
                step.opener = rng.choice(OPENERS)
                step.blinds_tracer = theme == "gap"
    elif theme == "variable":
        first.effect = "cached"
        reader = rng.choice([step for step in steps if step.effect == "cached"])
        for step in steps:
            step.reads_variable = step is reader or rng.random() < 0.2
    elif theme == "input directories":
        location = rng.choice(["inside", "outside", "outside"])
        for step in steps:
            step.source_directory = location
    elif theme == "output directories":
        _make_writer(first, "directory")
        first.effect = rng.choice(["cached", first.effect])
    elif theme == "cleanup step":
        _make_writer(first, "redirected")
        first.effect = rng.choice(["cached", "cached", "pure", "ordinary"])
        steps[1].effect = "ordinary"
    elif theme == "approval":
        _make_writer(first, rng.choice(["redirected", "declared", "directory"]))
    elif theme == "overlap":
        _make_writer(first, rng.choice(["declared", "directory"]))
    if first.is_map and first.output == "directory":
        first.output = "declared"


def _make_writer(step: Step, output: str) -> None:
    step.language = "shell"
    step.output = output
    step.reads_param = True


def _choose_link_kind(rng: Random, source: Step, reader: Step) -> str:
    if not source.declares_output:
        return rng.choice(["named", "named", "named", "result"]) if source.output else "result"
    if source.scope != reader.scope:
        return "named"
    if source.output == "directory":
        return rng.choice(["stored", "named", "named"])
    if not source.is_map:
        return rng.choice(["stored", "stored", "named", "path"])
    if reader.language == "python":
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
                step.opener = ""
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


def _add_cleanup_step(rng: Random, flow: Flow) -> None:
    """Let the second step alone read the file of the first, and a later step or `finally` remove it."""
    writer, reader, *others = flow.steps
    reader.links = [Link(writer, "named")]
    for step in others:
        step.links = [Link(writer, "result") if link.source is writer else link for link in step.links]
    cleanup = Cleanup(writer, rng.choice(["name", "pattern", "script"]))
    cleaners = [step for step in others if step.language != "python" and step.effect != "cached" and not step.is_map]
    if not cleaners or rng.random() < 0.35:
        flow.cleanup = cleanup
        return
    cleaners[0].cleanup = cleanup
    if not set(reader.tasks) <= flow.with_ancestors(cleaners[0].tasks):
        cleaners[0].links.append(Link(reader, "order"))


def _add_by_product(rng: Random, flow: Flow) -> None:
    """Let the first step write a file that later ones read, replace or extend. The last may remove its directory."""
    file = BY_PRODUCTS[flow.theme]
    is_named = rng.random() < 0.2
    first, *others, last = flow.steps
    first.effect = "cached"
    first.sharing = Sharing(file, is_named, write=">")
    for step in others:
        step.effect = rng.choice(["cached", "cached", "cached", "ordinary"])
        reads, write = rng.choice([(True, ""), (True, ""), (False, ">"), (False, ">"), (False, ">>"), (True, ">")])
        step.sharing = Sharing(file, is_named, reads, write)
    last.effect = "ordinary"
    if flow.theme == "clean build":
        empties = rng.choice(["tree", "tree", "pattern", "find"])
        first.sharing = Sharing(file, is_named, write=rng.choice([">", ">>", ">>"]), empties=empties)
        for step in [others[0], *(step for step in others[1:] if rng.random() < 0.5)]:
            step.source = f"in{step.number}"
            step.sharing = Sharing(file, is_named, adds_asset=True)
        last.sharing = Sharing(file, is_named, packs=True)
    elif flow.theme == "work directory":
        last.sharing = Sharing(file, is_named, reads=True, removes=True)
    else:
        last.sharing = Sharing(file, is_named, reads=True, write=rng.choice(["", ">", ">>"]))
    for previous, step in pairwise(flow.steps):
        if all(link.source is not previous for link in step.links):
            step.links.append(Link(previous, "order"))


def _add_gate(flow: Flow) -> None:
    """Let the last step follow all others, and name the file of the first."""
    first, *others, last = flow.steps
    last.links = [Link(first, "named"), *(link for link in last.links if link.source is not first)]
    if flow.theme == "overlap":
        # Graft protects a file from a concurrent run only if one step declares it and the other names it.
        for index, link in enumerate(last.links):
            if link.kind == "listed" or not link.source.declares_output:
                last.links[index] = Link(link.source, "named" if link.source.declares_output else "result")
    for step in reversed(others):
        if step.tasks[0] not in flow.with_ancestors(last.tasks):
            last.links.append(Link(step, "order"))
