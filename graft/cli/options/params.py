"""Flow parameters as command-line options.

The parameter `order_id` becomes `--order-id`, with `--order_id` as an alias. Values stay strings until they are
converted together with those from `--params-file`, so that all errors are reported at once. A parameter that clashes
with a built-in option, such as `--id`, can be set only in `--params-file`.

Syntax by type::

    bool         `--force`, `--no-force`, `--force=false`
    list[T]      comma-separated or repeated; `[…]` and `{…}` are parsed as JSON
    record, any  JSON
    optional T   as T, or `null`
    others       `12`, `0.5`, `2026-01-31`, `15m`, `20MiB`
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec
from click.core import ParameterSource

from graft.errors import UsageError
from graft.plan import Block, Param
from graft.plan.quantities import render_measure
from graft.plan.types import kind, read_json
from graft.plan.validators import validators_in
from graft.use_cases.files import read_stdin, read_text
from graft.utilities.confusables import describe_json_error

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

_PREFIX = "flow_param_"
_FORMAT_HINT = "a params file is TOML when its name ends in .toml, YAML for .yaml or .yml, else JSON"


class FlowOption(click.Option):
    """The option for one parameter. Its raw value is a string, a list of strings or a bool."""

    def __init__(self, param: Param, taken: frozenset[str]) -> None:
        self.param = param
        self.base = base_type(param.type)
        self.is_list = isinstance(self.base, tuple) and self.base[0] == "list"
        super().__init__(
            [_PREFIX + param.name, *_declarations(param, taken, is_bool=self.base == "bool")],
            is_flag=self.base == "bool" or None,
            multiple=self.is_list,
            default=None,
            type=bool if self.base == "bool" else str,
            metavar=metavar(self.base[1] if self.is_list else self.base),
            help=describe(param),
        )

    def get_help_record(self, ctx: click.Context) -> tuple[str, str]:
        """Return the help entry, without the underscore alias."""
        flag = flag_name(self.param.name)
        if self.base != "bool":
            return f"{flag} {self.make_metavar(ctx)}", self.help or ""
        off = f" / --no-{flag[2:]}" if f"--no-{flag[2:]}" in self.secondary_opts else ""
        return flag + off, self.help or ""

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
        from click.shell_completion import CompletionItem

        values = self.param.values or enum_values(self.base[1] if self.is_list else self.base)
        return [CompletionItem(text) for text in map(_as_text, values) if text.startswith(incomplete)]


class Flags(msgspec.Struct, frozen=True):
    options: tuple[FlowOption, ...]
    only_in_file: tuple[Param, ...]  # parameters that clash with a built-in option


def build_flags(params: Iterable[Param], own: frozenset[str]) -> Flags:
    """Build the options for `params`, avoiding the command's `own` flags."""
    declared = list(params)
    free = [param for param in declared if flag_name(param.name) not in own]
    taken = own | {spelling for param in free for spelling in (flag_name(param.name), f"--{param.name}")}
    hidden = tuple(param for param in declared if flag_name(param.name) in own)
    return Flags(tuple(FlowOption(param, taken) for param in free), hidden)


def flag_name(name: str) -> str:
    return "--" + name.replace("_", "-")


def pop_flow_params(ctx: click.Context, flags: Flags) -> dict[str, Any]:
    """Remove the flow's options from `ctx.params`, and return those that were passed, by parameter name."""
    values: dict[str, Any] = {}
    for option in flags.options:
        assert option.name is not None
        value = ctx.params.pop(option.name, None)
        if ctx.get_parameter_source(option.name) is ParameterSource.COMMANDLINE:
            if option.is_list:
                _check_repeated(option, value)
            values[option.param.name] = _joined(option.opts[0], value) if option.is_list else value
    return values


def _check_repeated(option: FlowOption, values: Sequence[str]) -> None:
    """Raise UsageError for a comma in a repeated option whose items cannot contain one."""
    if len(values) < 2 or base_type(option.base[1]) not in ("int", "float", "bool", "date", "datetime", "duration"):
        return
    for value in values:
        if "," in value and not value.lstrip().startswith("["):
            message = f"{option.opts[0]}: a repeated option is not split at commas, so {value!r} is one item"
            raise UsageError(message, hint="give each item its own option, or put all of them in one")


def shadowed_params(ctx: click.Context, flags: Flags) -> list[Param]:
    """Return the parameters that clash with a built-in option used on this command line."""
    used = (
        option
        for option in ctx.command.params
        if ctx.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE
    )
    spellings = {spelling for option in used for spelling in option.opts}
    return [param for param in flags.only_in_file if flag_name(param.name) in spellings]


def read_params_files(names: Iterable[str], flow: Block) -> dict[str, Any]:
    """Read several files. Later ones override earlier ones, field by field in a table. Raises UsageError."""
    values: dict[str, Any] = {}
    input_types = [(param, type_) for param, (_, type_) in validators_in(flow).items()]
    for name in names:
        values = _merged(values, read_params_file(name, flow.params, input_types))
    return values


def _merged(base: Any, override: Any) -> Any:
    if not (isinstance(base, dict) and isinstance(override, dict)):
        return override
    return base | {key: _merged(base.get(key), value) for key, value in override.items()}


def read_params_file(
    name: str, params: Iterable[Param] = (), input_types: Iterable[tuple[str, Any]] = ()
) -> dict[str, Any]:
    """Read parameters from a TOML, YAML or JSON file, or from JSON on standard input (`-`). Raises UsageError."""
    if name == "-":
        text, path = read_stdin(), Path("standard input")
    else:
        path = Path(name)
        text = read_text(path)
    suffix = path.suffix.lower()
    try:
        text = text.removeprefix("\ufeff")  # byte order mark
        if suffix in (".yaml", ".yml"):
            from graft.cli.options.yaml_params import parse_yaml_params

            table = parse_yaml_params(text, params, input_types)
        else:
            table = _toml(text) if suffix == ".toml" else read_json(text, wrappers=1)
    except RecursionError:
        raise UsageError(f"{path} is nested too deeply") from None
    except ValueError as error:
        hint = None if suffix in (".toml", ".yaml", ".yml", ".json") else _FORMAT_HINT
        raise UsageError(f"{path}: {_describe_error(error)}", hint=hint) from None
    if not isinstance(table, dict):
        raise UsageError(f"{path}: expected a table of parameters, got {kind(table)}")
    return table


def _describe_error(error: ValueError) -> str:
    if isinstance(error, json.JSONDecodeError):
        return f"{describe_json_error(error)} (at line {error.lineno}, column {error.colno})"
    return "an integer has too many digits" if "set_int_max_str_digits" in str(error) else str(error)


def _toml(text: str) -> dict[str, Any]:
    from graft.utilities.toml_parser import parse_toml

    return parse_toml(text)


def _joined(flag: str, values: Sequence[str]) -> list[Any]:
    """Combine every occurrence of a list option into one list. Only an option that is given once is split."""
    items: list[Any] = []
    for value in values:
        text = value.strip()
        if text[:1] not in ("[", "{"):
            items += [value] if len(values) > 1 else [part.strip() for part in text.split(",") if text]
            continue
        try:
            parsed = read_json(text)
        except ValueError as error:
            hint = "a value that begins with [ or { is read as JSON"
            raise UsageError(f"{flag}: {_describe_error(error)}", hint=hint) from None
        items += parsed if isinstance(parsed, list) else [parsed]
    return items


def base_type(tree: Any) -> Any:
    """Strip `optional` from a type."""
    return tree[1] if isinstance(tree, tuple) and tree[0] == "optional" else tree


def enum_values(tree: Any) -> tuple[Any, ...]:
    return tuple(tree[1]) if isinstance(tree, tuple) and tree[0] == "enum" else ()


def metavar(tree: Any) -> str:
    if values := enum_values(tree):
        return "|".join(map(_as_text, values))
    if isinstance(tree, tuple) and tree[0] == "union":
        return "|".join(dict.fromkeys(map(metavar, tree[1:])))
    return (tree if isinstance(tree, str) else "json" if tree[0] != "optional" else metavar(tree[1])).upper()


def describe(param: Param) -> str:
    """Return a parameter's help text: its description, then its constraints."""
    facts = []
    if isinstance(base_type(param.type), tuple) and base_type(param.type)[0] == "list":
        facts.append("comma-separated or repeated")
    if param.values and not enum_values(base_type(param.type)):
        facts.append("one of " + ", ".join(map(_as_text, param.values)))
    if param.pattern is not None:
        facts.append(f"matches {param.pattern}")
    if param.min is not None:
        facts.append(f"at least {render_measure(param.type, param.min)}")
    if param.max is not None:
        facts.append(f"at most {render_measure(param.type, param.max)}")
    if param.is_required:
        facts.append("required")
    elif param.default is not None and not param.secret:
        facts.append(f"default: {_shown_default(base_type(param.type), param.default)}")
    return " ".join(part for part in (" ".join(param.doc.split()), f"[{'; '.join(facts)}]" if facts else "") if part)


def _shown_default(tree: Any, text: str) -> str:
    value = json.loads(text)
    if tree in ("duration", "bytes") and isinstance(value, (int, float)):
        return render_measure(tree, value)
    if isinstance(value, list) and value and all(isinstance(spelling, (str, int, float)) for spelling in value):
        return ", ".join(map(_as_text, value))
    return _as_text(value) if value != "" else '""'


def _as_text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def _declarations(param: Param, taken: frozenset[str], *, is_bool: bool) -> list[str]:
    spellings = [flag_name(param.name)]
    if f"--{param.name}" != spellings[0]:
        spellings.append(f"--{param.name}")
    if not is_bool:
        return spellings
    return [
        spelling + (f"/--no-{spelling[2:]}" if f"--no-{spelling[2:]}" not in taken else "") for spelling in spellings
    ]
