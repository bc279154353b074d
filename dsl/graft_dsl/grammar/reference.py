"""The flow file reference, generated from the key tables."""

from __future__ import annotations

from collections.abc import Iterator

from graft.plan.sim_settings import FAULT_CLASSES, FAULTS, MEASURES, MODELS
from graft_dsl.grammar.keys import (
    HOOKS,
    INVARIANT,
    MOCK,
    MODIFIERS,
    PARAM,
    POOL,
    SCHEDULE,
    SECRET,
    SIM,
    SIM_OTHER,
    SIM_RUN,
    STATE_FIELD,
    TOP_LEVEL_KEYS,
    keys_of,
)
from graft_dsl.grammar.modifiers import CONCURRENCY, LAYERS
from graft_dsl.grammar.shapes import Fields, OneOf, Shape, describe_shape
from graft_dsl.grammar.triggers import TRIGGER
from graft_dsl.kinds import KINDS


def reference_page() -> str:
    """Return the flow file reference as Markdown."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    yield from ("# The flow file", "", "Every key of a flow file, generated from the compiler's key tables.", "")
    yield from ("## Top-level keys", "", "| key | value | description |", "| --- | --- | --- |")
    for key, field in TOP_LEVEL_KEYS.items():
        yield f"| `{key}` | {_cell(describe_shape(field.shape))} | {_cell(field.doc)} |"
    yield from ("", "## Kinds", "", "A node has exactly one of these.", "")
    for kind in KINDS.values():
        yield from (f"### `{kind.name}`", "", f"{kind.doc[0].upper()}{kind.doc[1:]}.", "")
        yield from ("```toml", kind.example, "```", "")
        if isinstance(kind.shape, Fields):
            yield from _fields(kind.shape)
        yield from (f"Modifiers: {', '.join(f'`{key}`' for key in keys_of(kind.name))}.", "")
    yield from _modifiers()
    yield from ("## `[params.NAME]`", "", *_fields(PARAM), "## `[secrets.NAME]`", "", *_fields(SECRET))
    yield from ("## `[resources.NAME]`", "", *_fields(POOL), "## `[concurrency]`", "", *_fields(CONCURRENCY))
    yield from ("## `[[schedules]]`", "", *_fields(SCHEDULE))
    yield from ("## `[[triggers]]`", "", *_fields(TRIGGER))
    yield from ("## `[state.NAME]`", "", *_fields(STATE_FIELD))
    yield from ("## `[on.EVENT]`", "", *_fields(HOOKS))
    yield from _simulation()


def _simulation() -> Iterator[str]:
    yield from ("## `[sim]`", "", "Only `graft sim` reads it.", "", *_fields(SIM))
    yield from ("The faults, by class:", "", "| class | fault | what happens |", "| --- | --- | --- |")
    for group, names in FAULT_CLASSES.items():
        yield from (f"| `{group}` | `{name}` | {FAULTS[name]} |" for name in names)
    yield from ("", "### `[[sim.runs]]`", "", *_fields(SIM_RUN))
    yield from ("### `[[sim.others]]`", "", *_fields(SIM_OTHER), "### `[sim.mock.STEP]`", "", *_fields(MOCK))
    yield from ("The models:", "", "| model | description | fields |", "| --- | --- | --- |")
    for name, model in MODELS.items():
        read = "; ".join(f"`world.{name}.{field}`: {spec.doc}" for field, spec in model.fields.items())
        yield f"| `{name}` | {model.doc} | {read} |"
    yield from ("", "### `[[sim.invariant]]`", "", *_fields(INVARIANT))
    yield from (
        "Invariants can use `params`, `run`, `outputs`, `world`, `published`, `replies`, `stream`, `others` and these "
        "functions:",
        "",
        "| | |",
        "| --- | --- |",
    )
    for name, measure in MEASURES.items():
        yield f"| `{name}({', '.join(measure.takes)})` | {measure.doc} |"
    yield ""


def _modifiers() -> Iterator[str]:
    yield from (
        "## Modifiers",
        "",
        "Modifiers nest in this order: per-node modifiers wrap per-item ones, which wrap per-attempt ones.",
        "",
    )
    for layer in LAYERS:
        yield from (f"### {layer[0].upper()}{layer[1:]}", "")
        yield from ("| key | value | kinds | description | example |", "| --- | --- | --- | --- | --- |")
        for modifier in MODIFIERS.values():
            if modifier.layer == layer:
                where = "all" if len(modifier.kinds) == len(KINDS) else " ".join(f"`{kind}`" for kind in modifier.kinds)
                value, doc = _cell(_value(modifier.shape)), _cell(modifier.doc)
                yield f"| `{modifier.name}` | {value} | {where} | {doc} | `{_cell(modifier.example)}` |"
        yield ""
    for name in ("repeat", "retry"):
        shape = MODIFIERS[name].shape
        assert isinstance(shape, Fields)
        yield from (f"### `{name}`", "", *_fields(shape))
    yield from ("### Modifiers by kind", "", f"| | {' | '.join(f'`{kind}`' for kind in KINDS)} |")
    yield "| --- |" + " :-: |" * len(KINDS)
    for modifier in MODIFIERS.values():
        yield f"| `{modifier.name}` | {' | '.join('×' if kind in modifier.kinds else '' for kind in KINDS)} |"
    yield ""


def _value(shape: Shape) -> str:
    text = describe_shape(shape)
    return f"{text} (default `{shape.default}`)" if isinstance(shape, OneOf) and shape.default else text


def _fields(shape: Fields) -> Iterator[str]:
    yield from ("| key | value | description |", "| --- | --- | --- |")
    for key, field in shape.keys.items():
        need = " (required)" if field.required else ""
        yield f"| `{key}` | {_cell(_value(field.shape))}{need} | {_cell(field.doc)} |"
    yield ""


def _cell(text: str) -> str:
    return text.replace("|", "\\|")
