"""Random histories of edits and commands, which depend on the seed alone and never on Graft's answers.

A history is a few episodes. Each makes a run, disturbs its files, and then reuses its results. A seed has at most two
kinds of reuse and two kinds of disturbance. Every edit switches between two versions, so files often change back.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from tests.reuse.flows import BY_PRODUCTS, VARIABLE, Flow, Step

EPISODES = 3
REUSES = ("cache", "up-to", "retry", "retry-from", "resume", "from", "only", "upgrade")
DISTURBANCES = ("source", "code", "definition", "param", "detour", "delete", "overwrite", "touch")
THEME_REUSES = {"output directories": "cache", "cleanup step": "retry", "variable": "cache", "gap": "cache"}
EDIT_STYLES = ("in place", "renamed", "linked", "during a run")


@dataclass(frozen=True)
class Fault:
    """The fault that the task `label` injects: `fail`, `kill` Graft, `hold` its run, or `edit` a file by `script`."""

    kind: str
    label: str
    script: str = ""


@dataclass(frozen=True)
class Command:
    """An invocation of `graft run`, `retry`, `resume`, `upgrade` or `approve`, or the `release` of a held run."""

    verb: str
    run_id: str
    mode: str = ""  # the param of a new run
    option: str = ""  # "--from", "--only" or "--up-to", which applies to `node`
    node: str = ""
    stale: str = ""
    is_stale_a_variable: bool = False
    display: str = ""  # "-q" or "--json"
    fault: Fault | None = None
    setting: str = ""  # the value of the inherited variable, if it is set

    @property
    def arguments(self) -> list[str]:
        if self.verb == "run":
            arguments = ["run", "flow.toml", "--id", self.run_id, "--mode", self.mode]
        else:
            arguments = [self.verb, self.run_id]
        if self.verb == "upgrade":
            arguments += ["--to", "flow.toml"]
        if self.option:
            arguments += [self.option, self.node]
        if self.stale and not self.is_stale_a_variable:
            arguments += ["--stale", self.stale]
        return [*arguments, self.display] if self.display else arguments

    @property
    def variables(self) -> dict[str, str]:
        variables = {VARIABLE: self.setting} if self.setting else {}
        if self.stale and self.is_stale_a_variable:
            variables["GRAFT_STALE"] = self.stale
        return variables


@dataclass(frozen=True)
class History:
    """Commands, and between them shell scripts that change the project's files."""

    actions: list[Command | str]
    edit_style: str


def generate_history(rng: Random, flow: Flow) -> History:
    writer = _HistoryWriter(rng, flow)
    reuses = rng.choices(REUSES, weights=[2, 1, 3, 2, 2, 2, 2, 2], k=2)
    reuses[0] = THEME_REUSES.get(flow.theme, reuses[0])
    for _ in range(EPISODES):
        if flow.theme == "approval":
            writer.add_approval()
        elif flow.theme == "overlap":
            writer.add_overlap()
        elif flow.theme in BY_PRODUCTS:
            writer.add_reruns()
        else:
            writer.add_episode(rng.choice(reuses))
    return History(writer.actions, writer.edit_style)


class _HistoryWriter:
    def __init__(self, rng: Random, flow: Flow) -> None:
        self.actions: list[Command | str] = []
        self.edit_style = rng.choices(EDIT_STYLES, weights=[5, 1, 1, 1])[0]
        self._rng = rng
        self._flow = flow
        self._mode = "x"
        self._setting = ""
        self._run_count = 0
        self._edited: set[str] = set()  # the files and steps that are at their second version
        self._outputs = [task.output_file for task in flow.tasks if task.output_file]
        self._code_files = [step.code_file for step in flow.steps if step.code_file]
        # Edits return to the same two files and the same step, so that they undo each other.
        sources = rng.choices([task.source_path for task in flow.tasks if task.source_file], k=2)
        self._sources = list(map(self._choose_file, sources))
        self._redefined = rng.choice(flow.steps)
        has_outputs = bool(self._outputs)
        weights = [5, 3 * bool(self._code_files), 1, 3, 2, 2 * has_outputs, 2 * has_outputs, 1]
        self._disturbances = rng.choices(DISTURBANCES, weights, k=2)
        if flow.theme == "variable":
            self._disturbances = ["variable", "variable", self._disturbances[0]]
        elif flow.theme == "gap":
            self._disturbances[0] = "source"
        elif flow.theme == "clean build":
            self._sources[0] = flow.steps[1].tasks[0].source_path
            self._disturbances = ["source", "detour", "by-product", self._disturbances[0]]
        elif flow.theme in BY_PRODUCTS:
            self._disturbances += ["definition", "by-product"]

    def add_episode(self, reuse: str) -> None:
        rng = self._rng
        nodes = self._flow.nodes
        node = rng.choice([*nodes[1:], nodes[-1]])
        if reuse in ("cache", "up-to"):
            self._run()
            self._disturb()
            self._run("--up-to" if reuse == "up-to" else "", node)
        elif reuse in ("from", "only"):
            self._run(fault=rng.choice([None, None, None, self._fault("fail")]))
            for _ in range(rng.choice([1, 1, 2])):
                self._disturb()
                fault = rng.choice([None, None, None, self._fault("fail", self._flow.steps_of(node))])
                run_id = self._run(f"--{reuse}", node, fault)
                if fault:
                    self._continue("retry", run_id)
                node = rng.choice(nodes[1:])
        elif reuse == "retry-from":
            run_id = self._run(fault=rng.choice([None, None, self._fault("fail", self._flow.steps[-1:])]))
            for _ in range(rng.choice([1, 1, 2])):
                self._continue("retry", run_id, rng.choice([node, nodes[-1]]))
        elif reuse == "upgrade":
            run_id = self._run(fault=rng.choice([None, self._fault("fail"), self._fault("kill")]))
            if rng.random() < 0.8:
                self._edit_definition(rng.choice(self._flow.steps[1:]))
            self._continue("upgrade", run_id)
        else:
            self._add_recovery(reuse)

    def add_approval(self) -> None:
        """Add a run that is disturbed while it waits. A retry of it may wait again."""
        fault = self._rng.choice([None, None, self._fault("fail", self._flow.steps[-1:])])
        run_id = self._run()
        if self._rng.random() < 0.3:
            self._add_disturbance("param")
        self._disturb()
        self._approve(run_id, fault)
        if fault:
            self._continue("retry", run_id)
            self._approve(run_id)

    def add_overlap(self) -> None:
        """Add a run that another one overtakes. Graft promises nothing about a user's edits while a run is active."""
        run_id = self._run(fault=Fault("hold", "gate"))
        self._mode = self._rng.choice(["x", "y", "y"])
        self._run(self._rng.choice(["", "--up-to"]), self._flow.nodes[0])
        self._mode = "x"
        self.actions.append(Command("release", run_id, display=self._start_of(run_id).display))
        self._continue("retry", run_id)

    def add_reruns(self) -> None:
        """Add equal runs, from which the cache learns the by-products, and then a disturbed one that may end early."""
        rng = self._rng
        # The first run of a clean build finds nothing to remove, so its record is unlike the later ones.
        first_counts = [1, 3] if self._flow.theme == "clean build" else [2, 3]
        for _ in range(rng.choice([1, 2, 2] if self._run_count else first_counts)):
            self._run()
        self._disturb()
        ending = rng.choice(["", "", "--up-to", "fail"])
        if ending == "fail":
            self._run(fault=self._fault("fail"))
        else:
            self._run(ending, rng.choice(self._flow.nodes))

    def _approve(self, run_id: str, fault: Fault | None = None) -> None:
        stale = self._rng.choice(["", "", "rerun", "fail"])
        display = self._rng.choice(["", "--json"])
        command = Command("approve", run_id, stale=stale, is_stale_a_variable=True, display=display, fault=fault)
        self.actions.append(command)

    def _add_recovery(self, verb: str) -> None:
        """Add a run that fails or is killed, perhaps twice, and its recovery."""
        fault_kinds = {"retry": "fail", "resume": "kill"}
        option = self._rng.choice(["", "", "", "", "--up-to"])
        run_id = self._run(option, self._flow.nodes[-1], self._fault(fault_kinds[verb]))
        if self._rng.random() < 0.25:
            next_verb = self._rng.choice(["retry", "resume"])
            self._continue(verb, run_id, fault=self._fault(fault_kinds[next_verb], self._flow.steps[-1:]))
            verb = next_verb
        self._continue(verb, run_id)

    def _run(self, option: str = "", node: str = "", fault: Fault | None = None) -> str:
        self._run_count += 1
        run_id = f"run-{self._run_count}"
        if fault is None and not option and self.edit_style == "during a run" and not self._flow.has_gate:
            fault = self._late_edit()
        display = self._choose_display()
        command = Command("run", run_id, self._mode, option, node, display=display, fault=fault, setting=self._setting)
        self.actions.append(command)
        return run_id

    def _continue(self, verb: str, run_id: str, node: str = "", fault: Fault | None = None) -> None:
        self._disturb()
        command = Command(
            verb,
            run_id,
            option="--from" if node else "",
            node=node,
            stale=self._rng.choices(["", "rerun", "keep", "fail"], weights=[5, 3, 1, 1])[0],
            is_stale_a_variable=self._rng.random() < 0.3,
            display=self._choose_display(),
            fault=fault,
            # Graft refuses to continue a run with another value.
            setting=self._start_of(run_id).setting,
        )
        self.actions.append(command)

    def _start_of(self, run_id: str) -> Command:
        return next(action for action in self.actions if isinstance(action, Command) and action.run_id == run_id)

    def _choose_display(self) -> str:
        return self._rng.choice(["", "-q", "--json"])

    def _fault(self, kind: str, steps: list[Step] | None = None) -> Fault:
        """Return a fault in one of `steps`, by default in a late step that always runs."""
        if steps is None:
            steps = [step for step in self._flow.steps[1:] if step.effect != "cached" and not step.condition]
        step = self._rng.choice([*steps, steps[-1]])
        return Fault(kind, self._rng.choice(step.tasks).label)

    def _late_edit(self) -> Fault | None:
        """Return an edit of a source while the last step runs, if all its readers have finished by then."""
        file = self._rng.choice(self._sources)
        if file.endswith("/2") and file in self._edited:
            # The step itself would remove the file, which is the run's own cleanup.
            return None
        late_edits = (action.fault.script for action in self.actions if isinstance(action, Command) and action.fault)
        if any(step.has_gap for step in self._flow.steps) and sum(file in script for script in late_edits) >= 2:
            # Without a trace, a file that a later step keeps changing is that step's output.
            return None
        last = self._flow.tasks[-1]
        readers = {task for task in self._flow.tasks if task.source_path in (file, file.rpartition("/")[0])}
        if readers <= self._flow.with_ancestors([last]) - {last}:
            return Fault("edit", last.label, self._source_edit(file))
        return None

    def _disturb(self) -> None:
        for _ in range(self._rng.choice([0, 1, 1, 1, 1, 2])):
            self._add_disturbance(self._rng.choice(self._disturbances))

    def _add_disturbance(self, kind: str) -> None:
        rng = self._rng
        source = rng.choice(self._sources)
        if kind == "source":
            self.actions.append(self._source_edit(source))
        elif kind == "code":
            file = rng.choice(self._code_files)
            self.actions.append(f"""sed -i '1s/.*/CODE="{self._switch(file)}"/' {file}""")
        elif kind == "definition":
            self._edit_definition(self._redefined)
        elif kind == "param":
            self._mode = "y"
            self._run()
            self._mode = "x"
        elif kind == "detour":
            self.actions.append(self._source_edit(source))
            if rng.random() < 0.7:
                self._run()
            self.actions.append(self._source_edit(source))
        elif kind == "variable":
            self._setting = rng.choice([value for value in ("", "sweet", "sour") if value != self._setting])
        elif kind == "by-product":
            file = BY_PRODUCTS[self._flow.theme]
            self.actions.append(rng.choice([f"rm -f {file}", f"mkdir -p $(dirname {file}); echo junk > {file}"]))
        elif kind == "delete":
            self.actions.append(f"rm -rf {rng.choice(self._outputs)}")
        elif kind == "overwrite":
            file = self._choose_file(rng.choice(self._outputs))
            self.actions.append(f"mkdir -p $(dirname {file}); echo junk > {file}")
        else:
            self.actions.append(f"touch -c {rng.choice([source, *self._outputs, *self._code_files])}")

    def _choose_file(self, path: str) -> str:
        """Return `path`, or one of the two files that it may have if it is a directory."""
        return f"{path}/{self._rng.choice('122')}" if path.endswith(".d") else path

    def _source_edit(self, file: str) -> str:
        """Return a script that switches a source to its other version."""
        content = self._switch(file)
        if file.endswith("/2"):
            return f"echo B > {file}" if content == "B" else f"rm -f {file}"
        if self.edit_style == "renamed":
            return f"echo {content} > new && touch -r {file} new && mv new {file}"
        if self.edit_style == "linked":
            return f'ln -sf "$PWD/../versions/{content}" {file}'
        return f"echo {content} > {file}"

    def _edit_definition(self, step: Step) -> None:
        version = {"A": "v1", "B": "v2"}[self._switch(step.name)]
        self.actions.append(f"sed -i 's/{step.name}[.]v./{step.name}.{version}/' {step.definition_file}")

    def _switch(self, name: str) -> str:
        """Return the other version of a file or a step, and remember it."""
        self._edited ^= {name}
        return "B" if name in self._edited else "A"
