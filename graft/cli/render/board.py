"""The model behind the live view: a tree of steps that is updated from events.

An event updates one line and its scope's counts in O(1). Each scope indexes its active and failed children, so a frame
costs O(rows) regardless of the size of the run.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Mapping
from functools import partial
from itertools import islice

import msgspec

from graft import formatting
from graft.api.runs import WIDE_MAP, CallView, EventView, Idle, ItemsSucceeded, MapView, RunView, StepProgress, work_ms
from graft.cli.render import styles
from graft.cli.render.styles import Span
from graft.engine.driver.state.reason_formatting import display_reason
from graft.plan import Block, ErrorRecord, Node, Plan
from graft.plan.calls import FUNCTION_NAME, is_function
from graft.plan.records import Layer
from graft.plan.undo_blocks import SUFFIX
from graft.platform.wall_clock import now_ms
from graft.reasons import parse_reason
from graft.statuses import (
    ACTIVE,
    BAD,
    BETWEEN_ITERATIONS,
    CHECK_DELAYED,
    DEADLINE,
    FINAL,
    INTERRUPTED,
    MANUAL,
    NEEDS_KEYS,
    PEER,
    RESTARTED,
    SLEEPING,
    STATUSES,
)
from graft.use_cases.explanations.failures import error_title
from graft.use_cases.explanations.outline import layer_depth, run_calls

# Event names that differ from the resulting status.
STATUS_OF_EVENT: dict[str, str] = {"retrying": "backing_off", "started": "running", "stopping": "cancelling"}

SHORT_DEADLINE_MS = 10_000  # `graft run` waits for a deadline that is this near, even if the flow needs a user

_ITEM = re.compile(r"(.+)\[([^\[\]]*)\]")


class Line(msgspec.Struct, eq=False):
    """A step, or the run at the root. `active` and `bad` index its active and failed children, in event order."""

    path: str
    label: str
    node: Node | None = None
    parent: Line | None = None
    layer: Layer | None = None  # set if the step is a map or a loop
    status: str = "pending"
    reason: str = ""
    attempt: int = 0
    started_at: int | None = None
    ended_at: int | None = None
    took_ms: int | None = None  # known only from a view, not from events
    due_at: int | None = None  # when its timer fires
    member: str = ""
    progress: str = ""  # the latest progress message, while running
    contained: bool = False  # its failure was caught
    total: int | None = None  # items of a map, once known
    names: tuple[str, ...] | None = None  # item names, once known
    children: dict[str, Line] = msgspec.field(default_factory=dict)
    active: dict[str, Line] = msgspec.field(default_factory=dict)
    bad: dict[str, Line] = msgspec.field(default_factory=dict)
    collapsed: set[str] | None = None  # successful items of a wide map whose lines were dropped
    counts: defaultdict[str, int] = msgspec.field(default_factory=partial(defaultdict, int))  # a Counter is slow
    is_dynamic: bool = False  # the step added nodes dynamically
    plan: Plan | None = None  # the one that defines `node`
    call: CallView | None = None  # known only from a view, not from events
    other_run: str = ""  # likewise
    is_deadline: bool = False
    is_short: bool = False  # a deadline that is worth waiting for

    @property
    def is_map(self) -> bool:
        return self.layer == "map"

    @property
    def is_scope(self) -> bool:
        if self.parent is None or self.is_dynamic or self.layer is not None:
            return True
        return self.node is not None and self.node.action.is_scope

    @property
    def finished_children(self) -> int:
        return sum(map(self.counts.__getitem__, FINAL))


def _is_fresh_start(line: Line) -> bool:
    """Return whether to reset the start time: a new generation does, but a new attempt does not."""
    return line.started_at is None or line.ended_at is not None or line.parent is None


def _is_collapsible(line: Line) -> bool:
    """Return whether the line is a loop iteration or a leaf item of a wide map."""
    parent_line = line.parent
    return parent_line is not None and (
        parent_line.layer == "loop" or ((parent_line.total or 0) > WIDE_MAP and not line.is_scope)
    )


def _sleeps(line: Line, reason: str) -> bool:
    """Return whether a timer wakes the waiting step: a `sleep`, a short deadline, or a `queue_timeout`."""
    node = line.node
    if reason == DEADLINE:
        return line.is_short
    if node is None:
        return reason == SLEEPING
    return node.action.is_timer or (bool(node.queue_timeout_ms) and parse_reason(reason).kind == "unplaceable")


def _opened_block(line: Line) -> Block | None:
    """Return the block of the root, a group or a sub-flow, if it is known."""
    index = 0 if line.parent is None else None if line.node is None else line.node.action.opens()
    return None if index is None or line.plan is None else line.plan.blocks[index]


def _may_be_function(line: Line) -> bool:
    """Return whether a line may be the function of an async flow. Events do not tell the nodes of a called flow."""
    return line.label == FUNCTION_NAME if line.node is None else is_function(line.node)


class Row(msgspec.Struct, frozen=True):
    """One row of the view: a line of the tree, a heading, or the counts of lines that do not fit."""

    depth: int
    line: Line | None
    more: tuple[tuple[str, int], ...] = ()
    heading: str = ""  # of a nursery


class Board:
    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.root = Line("", plan.name, status="running", plan=plan)
        self.counts: Counter[str] = Counter()  # leaf steps and waiting iterations, by status
        self.queued = 0  # queued steps, including the groups and calls that wait for a concurrency key
        self.sleeping = 0  # steps waiting for a timer
        self.heartbeating = 0  # running steps that may report progress, by a heartbeat or while hashing
        self.paused = ""  # the reason for the pause
        self.idle: Idle = ()
        self.functions = 0  # running steps that are, or may be, the functions of async flows
        self._templates: dict[str, Plan] = {}  # by the path of a call
        self._nodes: dict[int, Mapping[str, Node]] = {}  # by the `id` of a block
        self._lines: dict[str, Line] = {"": self.root}
        for node in self._block(plan.root).values():
            self._add(self.root, node.name, node.name, node)

    @classmethod
    def of(cls, view: RunView) -> Board:
        """Build a board from the current state of a run."""
        board = cls(view.plan)
        board.root.status, board.root.started_at, board.root.ended_at = view.status, view.started_at, view.ended_at
        board.paused, board.idle = view.paused or "", view.idle
        if parse_reason(view.reason).subkind in ("needs_keys", "needs_item_keys"):
            board.paused = NEEDS_KEYS  # Unlike a user's pause, it is not worth waiting for.
        board._load(view)
        return board

    def _load(self, view: RunView) -> None:
        self._templates = {step.path: template for step, template in run_calls(view)}
        self.root.counts["succeeded"] += view.left_out
        self.counts["succeeded"] += view.left_out
        waiting = deque(view.steps)
        while waiting:
            step = waiting.popleft()
            line = self.line(step.path)
            line.started_at, line.ended_at, line.attempt = step.started_at, step.ended_at, step.attempt
            line.took_ms = view.step_ms(step)
            line.total, line.due_at, line.member = step.map_total, step.due_at, step.member
            line.call, line.is_short = step.call, (step.due_at or 0) - now_ms() <= SHORT_DEADLINE_MS
            line.other_run = step.other_run
            if step.rounds is not None:  # the view omits early iterations of a long loop
                line.counts["succeeded"] += step.rounds - sum(
                    descendant.status in FINAL for descendant in step.children
                )
            line.counts["succeeded"] += step.left_out
            self.counts["succeeded"] += step.left_out
            reason = step.reason or (error_title(step.error) if step.error is not None else "")
            if view.is_interrupted and step.status in ("running", "cancelling") and not step.children:
                line.started_at, reason = None, INTERRUPTED
            if step.item:
                line.label = f"{path_label(step.path)} {step.item}"
            self._set_status(line, step.status, reason)
            waiting.extend(step.children)

    def apply(self, event: EventView) -> Line:
        """Apply an event and return the line that it changed."""
        if isinstance(event, ItemsSucceeded):
            self._count_items(event)
        line = self.line(event.path)
        status = STATUS_OF_EVENT.get(event.what, event.what)
        if event.reason == RESTARTED:
            self._forget_calls(line)
        if event.reason == RESTARTED or (status == "ready" and _may_be_function(line)):
            status = "running"  # no event reports the next activation
        if event.path == "" and event.what in ("paused", "resumed"):
            self._pause(event)
        if event.what == "caught":
            line.contained, line.reason = True, f"{line.reason}, caught {event.reason}".lstrip(", ")
        if event.attempt:
            line.attempt = event.attempt
        if status in STATUSES:
            line.contained, line.took_ms = False, None
            if status == "running" and _is_fresh_start(line):
                line.started_at = event.at
                self._open(line)
            line.ended_at, line.due_at = event.at if status in FINAL else None, None
            self._set_status(line, status, event.reason)
            if status == "succeeded" and _is_collapsible(line):
                self._forget(line)
            elif status == "cancelled" and line.is_deadline:  # it was met
                self._discard(line)
        return line

    def _count_items(self, event: ItemsSucceeded) -> None:
        """Count the batched `others` of an event, without creating lines for items not seen before."""
        parent_line = self.line(event.path).parent
        assert parent_line is not None, "an item is in a map"
        forgotten = parent_line.collapsed = parent_line.collapsed or set()
        unknown = {path for path in event.others if path not in self._lines and path not in forgotten}
        forgotten |= unknown
        parent_line.counts["succeeded"] += len(unknown)
        self.counts["succeeded"] += len(unknown)
        for path in event.others:
            if path not in unknown:
                self.apply(EventView(event.seq, event.run_id, event.at, path, event.what, "", event.attempt))

    def _forget_calls(self, function: Line) -> None:
        """Drop the lines of an async flow's calls when it restarts, to bound memory. Only their counts remain."""
        assert function.parent is not None, "a function is in a scope"
        for line in [line for line in function.parent.children.values() if line.status in FINAL]:
            function.parent.bad.pop(line.path, None)
            self._forget(line)

    def _discard(self, line: Line) -> None:
        """Drop a line and its count."""
        assert line.parent is not None, "the root is never dropped"
        line.parent.counts[line.status] -= 1
        self._count(line, line.status, line.reason, -1)
        self._forget(line)

    def _forget(self, line: Line) -> None:
        """Drop the line of a successful item or iteration to bound memory. Only its count remains."""
        assert line.parent is not None, "the root is never dropped"
        line.parent.children.pop(line.path, None)
        if line.parent.is_map:
            line.parent.collapsed = line.parent.collapsed or set()
            line.parent.collapsed.add(line.path)
        waiting = [line]
        while waiting:
            descendant = waiting.pop()
            self._lines.pop(descendant.path, None)
            waiting += descendant.children.values()

    def _pause(self, event: EventView) -> None:
        is_manual = parse_reason(event.reason).kind == "attributed" and event.reason != NEEDS_KEYS
        self.paused = "" if event.what != "paused" else MANUAL if is_manual else event.reason
        is_paused = bool(self.idle) and not self.idle[-1][1]
        if event.what == "paused" and not is_paused:
            self.idle = (*self.idle, (event.at, 0))
        elif event.what == "resumed" and is_paused:
            self.idle = (*self.idle[:-1], (self.idle[-1][0], event.at))

    def set_progress(self, update: StepProgress) -> Line | None:
        """Record a running step's progress, and return its line if the message changed."""
        line = self._lines.get(update.path)
        if line is None or line.status != "running" or update.text in ("", line.progress):
            return None
        line.progress = update.text
        return line

    def abbreviate_error(self, error: ErrorRecord) -> None:
        """Show only the type of an error, and only the status of the scopes that failed because of it."""
        line: Line | None = self._lines.get(error.node)
        if line is None or line is self.root:
            return
        line.reason = error.type
        for cause in error.cause:  # the calls that failed an async flow
            for leaf in cause.leaves():
                self.abbreviate_error(leaf)
        while (line := line.parent) is not None:
            if line.status in BAD and error.type in line.reason:
                line.reason = parse_reason(line.reason).heading

    def set_items(self, line: Line, items: MapView | None) -> None:
        """Record the items of a map; some of them may have lines already."""
        if items is not None:
            line.total, line.names = items.total, items.names
            for child in line.children.values():
                child.label = _item_label(child.path, line)

    def line(self, path: str) -> Line:
        """Return a step's line, creating it and its ancestors if needed."""
        existing = self._lines.get(path)
        if existing is not None:
            return existing
        item = _ITEM.fullmatch(path)
        if item is not None:
            parent_line = self.line(item[1])
            return self._add(parent_line, path, _item_label(path, parent_line), parent_line.node)
        parent, _, name = path.rpartition("/")
        scope = self.line(parent)
        return self._add(scope, path, name, self._node(scope, name))

    def name_of(self, path: str) -> str:
        """Return a step's path, followed by the item name if it has one."""
        line, item = self._lines.get(path), _ITEM.fullmatch(path)
        if line is not None:
            return path + line.label.removeprefix(path_label(path))
        parent_line = None if item is None else self._lines.get(item[1])
        return path if parent_line is None else path + _item_label(path, parent_line).removeprefix(path_label(path))

    def _open(self, line: Line) -> None:
        """Add pending lines for the nodes of a group or sub-flow that has started."""
        block = _opened_block(line) if line.parent is not None and line.layer is None else None
        if block is not None and not line.path.endswith(SUFFIX):  # undo lines come from their own events
            for node in self._block(block).values():
                if f"{line.path}/{node.name}" not in self._lines:
                    self._add(line, f"{line.path}/{node.name}", node.name, node)

    def _add(self, parent: Line, path: str, label: str, node: Node | None) -> Line:
        is_check = node is not None and parent.node is not None and node is parent.node.check
        is_check |= parent.node is None and parent.status == "uncertain"  # events do not name the node of a call
        if not parent.is_scope and not is_check:
            self._count(parent, parent.status, parent.reason, -1)
            parent.is_dynamic = True
        layer = None if node is None else node.layer(layer_depth(path))
        line = self._lines[path] = parent.children[path] = Line(path, label, node, parent, layer)
        line.plan = self._templates.get(path.removesuffix(SUFFIX), parent.plan)
        parent.counts["pending"] += 1
        if parent.collapsed and path in parent.collapsed:  # it runs again
            parent.collapsed.remove(path)
            parent.counts["succeeded"] -= 1
            self.counts["succeeded"] -= 1
        if not line.is_scope:
            self.counts["pending"] += 1
        return line

    def _set_status(self, line: Line, status: str, reason: str) -> None:
        before, old_reason = line.status, line.reason
        line.status, line.reason, line.progress = status, reason, ""
        line.is_deadline |= reason == DEADLINE
        if (parent_line := line.parent) is not None:
            for table, statuses in ((parent_line.active, ACTIVE), (parent_line.bad, BAD)):
                if status in statuses:
                    table.setdefault(line.path, line)
                elif before in statuses:
                    table.pop(line.path, None)
            parent_line.counts[before] -= 1
            parent_line.counts[status] += 1
            self._count(line, before, old_reason, -1)
            self._count(line, status, reason, 1)

    def _count(self, line: Line, status: str, reason: str, change: int) -> None:
        if status == "queued":
            self.queued += change
        is_rest = status == "waiting" and reason in (BETWEEN_ITERATIONS, CHECK_DELAYED)
        if (line.is_scope and not is_rest) or (status == "waiting" and parse_reason(reason).kind == "awaiting"):
            return
        if status == "running" and _may_be_function(line):
            self.functions += change
        self.counts[status] += change
        if status == "waiting" and (is_rest or _sleeps(line, reason)):
            self.sleeping += change
        elif status == "running" and (line.node is None or line.node.heartbeat_ms or line.node.cache):
            self.heartbeating += change

    def is_idle(self, *, timers_count: bool, functions_count: bool = True) -> bool:
        """Return whether only waiting steps remain. With `timers_count`, a pending timer counts as activity.

        No event reports that the function of an async flow has suspended, so a board that follows events should pass
        False for `functions_count`, and confirm the result with a view.
        """
        counts = self.counts
        if counts["running"] > (0 if functions_count else self.functions) or counts["cancelling"]:
            return False
        if self.paused:
            return not (timers_count and self.paused == MANUAL)  # keep following until it is unpaused
        if counts["ready"] or counts["queued"] or counts["backing_off"]:
            return False
        waiting = counts["waiting"] + counts["uncertain"]
        return waiting > 0 and not (timers_count and self.sleeping)

    def _node(self, scope: Line, name: str) -> Node | None:
        if scope.node is not None and scope.node.check is not None and name == scope.node.check.name:
            return scope.node.check
        if template := self._templates.get(f"{scope.path}/{name}".lstrip("/").removesuffix(SUFFIX)):
            node: Node | None = template.root.nodes[0]
        else:
            block = _opened_block(scope)
            node = None if block is None else self._block(block).get(name.removesuffix(SUFFIX))
        return node.undo or node if node is not None and name.endswith(SUFFIX) else node

    def _block(self, block: Block) -> Mapping[str, Node]:
        if id(block) not in self._nodes:
            self._nodes[id(block)] = {node.name: node for node in (*block.nodes, *block.finals)}
        return self._nodes[id(block)]

    def rows(self, limit: int) -> list[Row]:
        """Return at most `limit` rows. If not everything fits, prefer failed steps, then active ones."""
        return _rows(self.root, 0, limit)


def _rows(scope: Line, depth: int, limit: int) -> list[Row]:
    chosen = _visible_lines(scope, limit)
    hidden = Counter(scope.counts)
    hidden.subtract(Counter(line.status for line in chosen))
    quiet = ("pending", "ready", "queued", "succeeded", "skipped") if scope.layer is not None else ()
    more = tuple((status, number) for status, number in hidden.items() if number > 0 and status not in quiet)
    spare = limit - len(chosen) - bool(more)
    opened = [line for line in chosen if line.active or line.bad]
    rows: list[Row] = []
    for line in chosen:
        rows.append(Row(depth, line))
        if line.active or line.bad:
            below = _rows(line, depth + 1, spare // len(opened)) if spare >= len(opened) else []
            opened.pop()
            spare -= len(below)
            rows += below
    return [*rows, Row(depth, None, more)] if more and limit > 0 else rows


def _visible_lines(scope: Line, limit: int) -> list[Line]:
    if scope.layer is None and len(scope.children) <= limit:
        return list(scope.children.values())
    available = max(0, limit - 1)
    bad = list(islice(scope.bad.values(), (available + 1) // 2))
    active = list(islice((line for line in scope.active.values() if line.path not in scope.bad), available - len(bad)))
    return bad + active


def render_row(row: Row, now: int, column: int, *, idle: Idle = (), unicode: bool = True) -> list[Span]:
    """Render a row with its details aligned at `column`. `now` is in Unix milliseconds."""
    indent = "  " * row.depth
    if row.heading:
        return [(indent + row.heading, "dim")]
    if row.line is None:
        return [(indent + ("… " if unicode else "... "), "dim"), *styles.status_counts(row.more)]
    line = row.line
    label = label_of(line)
    color = "yellow" if line.contained else styles.style(line.status)
    bold = "bold" if line.status in ACTIVE else ""
    spans: list[Span] = [
        (indent, ""),
        (styles.symbol(line.status, unicode=unicode), color),
        (" ", ""),
        (label, "dim" if line.status in ("pending", "ready", "queued", "skipped") else bold),
    ]
    details = list(_details(line, now, idle))
    if details:
        pad = max(2, column - len(indent) - 2 - len(label))
        spans.append((" " * pad, ""))
        spans += [span for number, fact in enumerate(details) for span in ([("  ", "")] if number else []) + [fact]]
    return spans


def label_of(line: Line) -> str:
    if line.layer == "loop" and (finished := line.finished_children):
        return f"{line.label} {finished} iteration{'s' * (finished != 1)}"
    if not line.is_map:
        return line.label
    if line.total is None and not line.children:
        return line.label
    total = line.total if line.total is not None else len(line.children)
    failed, cancelled = sum(line.counts[status] for status in BAD), line.counts["cancelled"]
    done = f"{line.label} {line.finished_children - failed - cancelled}/{total}"
    return done + (f", {failed} failed" if failed else "") + (f", {cancelled} cancelled" if cancelled else "")


def path_label(path: str) -> str:
    """Return the last component of a step path."""
    return path.rpartition("/")[2] if not path.endswith("]") else path[path.rfind("/", 0, path.rfind("[")) + 1 :]


def _item_label(path: str, parent_line: Line) -> str:
    index = path[path.rfind("[") + 1 : -1]
    name = (
        parent_line.names[int(index)]
        if parent_line.names and index.isdecimal() and int(index) < len(parent_line.names)
        else ""
    )
    return f"{path_label(path)} {name}".rstrip()


def _details(line: Line, now: int, idle: Idle) -> Iterable[Span]:
    if line.took_ms is not None:
        yield (formatting.duration(line.took_ms), "dim")
    elif line.started_at is not None:
        yield (formatting.duration(work_ms(line.started_at, line.ended_at or now, line.status, idle)), "dim")
    if line.attempt > 1:
        yield (f"attempt {line.attempt}", "dim" if line.status == "succeeded" else "yellow")
    if (where := styles.member_suffix(line.member)) not in ("", line.reason):
        yield (where, "dim")
    if line.call is not None and line.call.line and line.status != "succeeded":
        yield (f"at {line.call.line}", "dim")
    if line.other_run and parse_reason(line.reason).kind != "peer":
        yield (PEER + line.other_run, "dim")
    if line.progress:
        yield (line.progress, "cyan")
    if line.due_at is not None:
        yield (f"until {formatting.timestamp(line.due_at)}", "yellow")
    if line.reason and line.status not in ("pending", "ready") and line.reason != DEADLINE:
        yield (
            display_reason(line.reason),
            "yellow" if line.contained or line.status == "queued" else styles.style(line.status),
        )
