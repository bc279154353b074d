"""Recognition of the steps of agents, by what their integration has recorded (`graft.agent_step_records`).

The steps of earlier releases have no labels. They are recognized by the envelope around their results, or else
by the form of the key that the integration gave them.
"""

from __future__ import annotations

import re
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import msgspec

from graft.agent_step_records import AGENT_LABEL, ENVELOPE_KEY, ROLE_LABEL, Note
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepResult
from graft.errors import UnknownRun
from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.plan.tags import displayed
from graft.use_cases.explanations.outline import run_calls

MAX_PROBES: Final = 3  # results that are read to find an agent without labels

_PROMPT_HASH: Final = re.compile("[0-9a-f]{12}")
_ACTIONS: Final = {"model": "model call", "tool": "tool call", "support": "supporting call"}


def agent_of(node: Node) -> str:
    """Return the name of the agent that has labelled a step, or ""."""
    return dict(node.labels).get(AGENT_LABEL, "")


def is_inline(node: Node) -> bool:
    return isinstance(node.action, PythonAction) and node.action.role == "inline"


def note_of(result: StepResult | None) -> Note | None:
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode("" if result is None else result.note, type=Note)
    return None


def key_of(result: StepResult | None) -> dict[str, Any]:
    """Return the key of an inline step if it is a table, or else an empty one."""
    arguments = None if result is None else result.inputs.values.get("with")
    key = arguments.get("key") if isinstance(arguments, dict) else None
    return key if isinstance(key, dict) else {}


def output_of(result: StepResult) -> Any:
    return None if result.out is None else displayed(msgspec.json.decode(result.out))


def is_envelope(output: Any) -> bool:
    return isinstance(output, dict) and ENVELOPE_KEY in output


def response_parts(content: Any) -> list[dict[str, Any]] | None:
    """Return the parts of the model's response in an envelope, or None if it holds something else."""
    response = content.get("response", content) if isinstance(content, dict) else None
    if not isinstance(response, dict) or not isinstance(response.get("parts"), list):
        return None
    return [part for part in response["parts"] if isinstance(part, dict)]


def role_of(node: Node, result: StepResult | None) -> str | None:
    """Return the `Role` of a step, or None if it is not known to belong to an agent."""
    if agent_of(node):
        return dict(node.labels).get(ROLE_LABEL, "flow")
    key = key_of(result)
    if result is None or not is_inline(node) or "turn" not in key:
        return None
    output = output_of(result)
    # A step that has no result yet, or a large or a supplied one, has only its key to show for it.
    if not (is_envelope(output) or _PROMPT_HASH.fullmatch(str(key.get("prompt")))):
        return None
    if key.keys() >= {"args", "id"}:
        return "tool"
    if not is_envelope(output):
        return "model"
    return "support" if response_parts(output[ENVELOPE_KEY]) is None else "model"


async def has_conversation(reader: RunReader, view: RunView) -> bool:
    """Return whether the steps in a view include those of an agent."""
    nodes = [template.plan.root.nodes[0] for template in view.templates]
    if any(map(agent_of, nodes)):
        return True
    if not any(map(is_inline, nodes)):
        return False
    # The abbreviated arguments only save reading the results of other inline steps.
    paths = (
        step.path for step, _ in run_calls(view) if step.has_out and step.call and '"turn":' in step.call.arguments
    )
    for path in islice(paths, MAX_PROBES):
        with suppress(UnknownRun):
            if is_envelope(output_of(await reader.step(view.run_id, path, summarize=True))):
                return True
    return False


def describe_inline_step(node: Node, role: str | None) -> str:
    """Return the action of an inline step."""
    if role not in _ACTIONS:
        return "inline step"
    agent = agent_of(node)
    return f"{_ACTIONS[role]} of the agent {agent}" if agent else f"{_ACTIONS[role]} of an agent"


def inline_inputs(role: str | None, result: StepResult | None) -> dict[str, Any]:
    """Return the inputs of an inline step that mean something to a user."""
    key = key_of(result)
    if role not in _ACTIONS:
        values = {} if result is None else result.inputs.values
        return {name: value for name, value in values.items() if name != "python"}
    inputs = {"turn": key["turn"]} if "turn" in key else {}
    if "args" in key:
        inputs["arguments"] = key["args"]
    note = note_of(result) or Note()
    if prompts := [part.text + "…" * part.is_truncated for part in note.parts if part.kind == "prompt"]:
        inputs["prompt"] = "\n\n".join(prompts)
    return inputs
