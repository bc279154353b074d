"""Flow parameters as options: naming, parsing and help text."""

from __future__ import annotations

from typing import Any

import click
import pytest
from hypothesis import given as hypothesis_given
from hypothesis import strategies as st

from graft.cli.options.flow_command import first_positional
from graft.cli.options.params import Flags, build_flags, flag_name, metavar, pop_flow_params, read_params_file
from graft.errors import UsageError
from graft.plan import Param

OWN = frozenset({"--id", "--data", "--json", "--no-wait", "--help"})


def parse(flags: Flags, *args: str) -> dict[str, Any]:
    params: dict[str, Any] = {}

    @click.pass_context
    def callback(ctx: click.Context, /, **_values: Any) -> None:
        params.update(pop_flow_params(ctx, flags))

    command = click.Command("run", params=list(flags.options), callback=callback)
    command.main(args, standalone_mode=False)
    return params


PARAMS = [
    Param("order_id", "string"),
    Param("count", "int", default="3"),
    Param("force", "bool", default="false"),
    Param("regions", ("list", "string"), default='["ams"]'),
    Param("size", ("enum", ("small", "large")), default='"small"'),
]


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        ([], {}),
        (["--order-id", "7"], {"order_id": "7"}),
        (["--order_id=7"], {"order_id": "7"}),
        (["--order-id", "-7"], {"order_id": "-7"}),
        (["--order-id", ""], {"order_id": ""}),
        (["--force"], {"force": True}),
        (["--no-force"], {"force": False}),
        (["--regions", "ams", "--regions", "fra"], {"regions": ["ams", "fra"]}),
        (["--regions", "ams, fra", "--regions", "lon"], {"regions": ["ams, fra", "lon"]}),
        (["--regions", "ams, fra"], {"regions": ["ams", "fra"]}),
        (["--regions", '["a,b", "c"]', "--regions", "d"], {"regions": ["a,b", "c", "d"]}),
        (["--regions", '{"a": 1, "b": 2}'], {"regions": [{"a": 1, "b": 2}]}),
        (["--regions", ""], {"regions": []}),
        (["--count", "many"], {"count": "many"}),  # converted later, with everything else
    ],
)
def test_parsing_defers_type_conversion(args: list[str], expected: dict[str, Any]) -> None:
    assert parse(build_flags(PARAMS, OWN), *args) == expected


def test_a_repeated_option_of_numbers_explains_its_comma() -> None:
    flags = build_flags([Param("ns", ("list", "int"))], OWN)
    with pytest.raises(UsageError, match="--ns: a repeated option is not split at commas"):
        parse(flags, "--ns", "1,2", "--ns", "3")
    assert parse(flags, "--ns", "[1,2]", "--ns", "3") == {"ns": [1, 2, "3"]}


def test_malformed_json_list_is_rejected() -> None:
    with pytest.raises(UsageError, match=r"--regions: not valid JSON"):
        parse(build_flags(PARAMS, OWN), "--regions", "[ams")


def test_command_option_takes_precedence_over_param() -> None:
    flags = build_flags([Param("id", "string"), Param("name", "string")], OWN)
    assert [option.param.name for option in flags.options] == ["name"]
    assert [param.name for param in flags.only_in_file] == ["id"]


def test_negated_flag_yields_to_params_and_options() -> None:
    flags = build_flags([Param("force", "bool"), Param("no_force", "bool"), Param("wait", "bool")], OWN)
    assert parse(flags, "--no-force") == {"no_force": True}
    assert parse(flags, "--force") == {"force": True}
    assert next(o for o in flags.options if o.param.name == "wait").secondary_opts == []


identifiers = st.from_regex(r"[A-Za-z][A-Za-z0-9_]{0,6}", fullmatch=True)


@hypothesis_given(st.lists(identifiers, unique=True, max_size=8), st.data())
def test_generated_options_never_collide(names: list[str], data: st.DataObject) -> None:
    params = [Param(name, data.draw(st.sampled_from(["bool", "int"]))) for name in names]
    flags = build_flags(params, OWN)
    spellings = [opt for option in flags.options for opt in (*option.opts, *option.secondary_opts)]
    assert len(spellings) == len(set(spellings))
    assert not OWN & set(spellings)
    assert {o.param.name for o in flags.options} | {p.name for p in flags.only_in_file} == set(names)


@pytest.mark.parametrize(
    ("param", "left", "right"),
    [
        (Param("order_id", "string", doc="Which\n order."), "--order-id STRING", "Which order. [required]"),
        (Param("n", "int", "3", min=1, max=9), "--n INT", "[at least 1; at most 9; default: 3]"),
        (Param("force", "bool", "false"), "--force / --no-force", "[default: false]"),
        (Param("at", ("list", "date"), "[]"), "--at DATE", "[comma-separated or repeated; default: []]"),
        (Param("to", ("list", "string"), '["a","b"]'), "--to STRING", "[comma-separated or repeated; default: a, b]"),
        (Param("size", ("enum", ("s", "l")), '"s"'), "--size s|l", "[default: s]"),
        (Param("key", "string", '"hunter2"', secret=True), "--key STRING", ""),
        (Param("id_no", ("optional", "int"), "null", pattern="x"), "--id-no INT", "[matches x; default: null]"),
        (Param("d", "duration", "5400.5"), "--d DURATION", "[default: 1h 30m 500ms]"),
        (
            Param("d", "duration", "90", min=60.0, max=3600.0),
            "--d DURATION",
            "[at least 1m; at most 1h; default: 1m 30s]",
        ),
        (Param("b", "bytes", "10485760"), "--b BYTES", "[default: 10MiB]"),
        (Param("b", "bytes", "1000"), "--b BYTES", "[default: 1000B]"),
        (Param("any_", "any", '""'), "--any- ANY", '[default: ""]'),
    ],
)
def test_help(param: Param, left: str, right: str) -> None:
    (option,) = build_flags([param], OWN).options
    assert option.get_help_record(click.Context(click.Command("run"))) == (left, right)


def test_metavar_of_structures() -> None:
    assert metavar(("record", (("a", "int"),))) == "JSON"
    assert metavar(("table", "int")) == "JSON"


def test_completion_offers_the_values_of_an_enum() -> None:
    (option,) = build_flags([Param("size", ("enum", ("small", "large", 3)))], OWN).options
    context = click.Context(click.Command("run"))
    assert [item.value for item in option.shell_complete(context, "s")] == ["small"]
    assert [item.value for item in option.shell_complete(context, "")] == ["small", "large", "3"]


OPTIONS: list[click.Parameter] = [click.Option(["--id"]), click.Option(["--json"], is_flag=True)]


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (["f.toml", "--x", "1"], "f.toml"),
        (["--id", "7", "f.toml"], "f.toml"),
        (["--json", "f.toml"], "f.toml"),
        (["--id=7", "f.toml"], "f.toml"),
        (["--x=1", "f.toml"], "f.toml"),
        (["--help", "f.toml"], "f.toml"),
        (["--", "--odd.toml"], "--odd.toml"),
        (["--x"], None),
        ([], None),
    ],
)
def test_the_flow_is_found_before_its_options_are_known(args: list[str], expected: str | None) -> None:
    assert first_positional(args, OPTIONS) == expected


def test_param_before_flow_is_rejected() -> None:
    with pytest.raises(UsageError, match="--x comes before the flow"):
        first_positional(["--x", "1", "f.toml"], OPTIONS)


def test_params_files(write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert read_params_file(str(write("a.toml", "n = 3\nday = 2026-01-31"))).keys() == {"n", "day"}
    for beginning in ("", "\ufeff"):
        assert read_params_file(str(write("a.json", beginning + '{"n": 3}'))) == {"n": 3}
        assert read_params_file(str(write("d.toml", beginning + "n = 3"))) == {"n": 3}
    with pytest.raises(UsageError, match=r"b\.toml: Invalid value"):
        read_params_file(str(write("b.toml", "n = ")))
    with pytest.raises(UsageError, match=r"b\.json: not valid JSON: Expecting value"):
        read_params_file(str(write("b.json", "[")))
    with pytest.raises(UsageError, match="expected a table of parameters, got list"):
        read_params_file(str(write("c.json", "[]")))
    with pytest.raises(UsageError, match=r"gone\.json cannot be read: No such file"):
        read_params_file("gone.json")


def test_flag_name() -> None:
    assert flag_name("order_id") == "--order-id"
