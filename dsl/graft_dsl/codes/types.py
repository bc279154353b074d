"""Codes for types, arguments, sub-flows, includes and top-level declarations."""

from __future__ import annotations

from graft_dsl.codes.code import Code, code

CODES: tuple[Code, ...] = (
    code(
        "GR301",
        "missing argument",
        "`with` does not supply a required parameter of the function or sub-flow.",
        """
        [nodes.a]
        python = 'shop:total'
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 } }
        """,
    ),
    code(
        "GR302",
        "unknown parameter",
        "`with` names a parameter that the function or sub-flow does not have.",
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 }, currncy = 'EUR' }
        """,
        fix=("with = { order = { cents = 5 }, currncy = 'EUR' }", "with = { order = { cents = 5 }, currency = 'EUR' }"),
    ),
    code(
        "GR303",
        "argument type mismatch",
        "The value does not match the type in the function's annotations or the sub-flow's `[params]`.",
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = 'o1' }
        """,
        fix=("with = { order = 'o1' }", "with = { order = { cents = 5 } }"),
    ),
    code(
        "GR304",
        "expected a string",
        """
        Environment variables, arguments, headers and standard input must be strings. Lists and tables are not converted
        implicitly: use `json(x)` or `join(x, ',')`, or select a field. A list of files is the exception: pass it as
        it is in `env` or `exec`, so that the command gets stored copies.
        """,
        """
        [nodes.a]
        value = [1, 2]
        [nodes.b]
        run = 'true'
        env = { ALL = '${ a.out }' }
        """,
        fix=("env = { ALL = '${ a.out }' }", "env = { ALL = '${ json(a.out) }' }"),
    ),
    code(
        "GR305",
        "return type mismatch",
        "`returns` conflicts with the type implied by `output` or by the function's return annotation.",
        """
        [nodes.a]
        run = 'ls'
        returns = 'list[string]'
        """,
        """
        [nodes.a]
        run = 'ls'
        output = 'lines'
        returns = 'list[string]'
        """,
    ),
    code(
        "GR306",
        "Python target not found",
        """
        The module or function cannot be imported. Graft searches the flow file's directory and the Python environment
        that runs `graft`.
        """,
        """
        [nodes.a]
        python = 'shop:totl'
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 } }
        """,
    ),
    code(
        "GR307",
        "value is not iterable",
        """
        `for_each` requires a list or a table. A command's output is a single string by default: set `output = "lines"`
        on its node to split it, or `output = "json"` to parse it.
        """,
        """
        [nodes.a]
        for_each = '${ 5 }'
        value = '${ item }'
        """,
        fix=("for_each = '${ 5 }'", "for_each = '${ range(5) }'"),
    ),
    code(
        "GR308",
        "value violates a param's constraints",
        "The value violates the param's `values`, `pattern`, `min` or `max`, so the run would fail at this node.",
        """
        [nodes.a]
        flow = 'pick.toml'
        with = { size = 'huge' }
        """,
        fix=("with = { size = 'huge' }", "with = { size = 'large' }"),
        files={"pick.toml": "[params.size]\ntype = 'string'\npattern = 'small|large'\n[nodes.a]\nvalue = 1\n"},
    ),
    code(
        "GR309",
        "type cannot be passed between tasks",
        """
        Results are stored, so a task can return only JSON data, record classes, data frames, arrays and types with a
        codec. Convert the value, register a codec with `graft.register_codec`, or set `pickle = true` on the node
        (`@task(pickle=True)` in Python). Create connections and clients inside the task that uses them.
        """,
        """
        [nodes.a]
        python = 'shop:forecaster'
        """,
        fix=("'shop:forecaster'", "'shop:forecaster'\n        pickle = true"),
    ),
    code(
        "GR401",
        "cannot read an included file",
        "Paths in `flow` and `include` are relative to the file that contains them.",
        """
        [nodes.a]
        flow = 'pic.toml'
        """,
        fix=("flow = 'pic.toml'", "flow = 'pick.toml'"),
        files={"pick.toml": "[nodes.x]\nvalue = 1\n"},
    ),
    code(
        "GR402",
        "circular include",
        "A flow cannot include itself, directly or indirectly. The diagnostic lists the files in include order.",
        """
        [nodes.a]
        flow = 'flow.toml'
        """,
        fix=("flow = 'flow.toml'", "flow = 'pick.toml'"),
        files={"pick.toml": "[nodes.x]\nvalue = 1\n"},
    ),
    code(
        "GR403",
        "sub-flows nested too deeply",
        "Sub-flows can be nested at most 16 levels deep.",
    ),
    code(
        "GR404",
        "file outside the project",
        """
        `flow` and `include` are restricted to the project, so that checking or submitting an untrusted flow cannot read
        or upload other files. The project root is the enclosing repository (`.git`, `.hg`, `.jj`), else the nearest
        directory with a `pyproject.toml` or `.graftignore`, else the flow's directory. Symbolic links are resolved
        first. Pass `--allow-outside` to lift the restriction.
        """,
        """
        [nodes.a]
        flow = '/srv/flows/pick.toml'
        """,
        fix=("flow = '/srv/flows/pick.toml'", "flow = 'pick.toml'"),
        files={"pick.toml": "[nodes.x]\nvalue = 1\n"},
    ),
    code(
        "GR501",
        "invalid default",
        "A param's default has the wrong type or violates its constraints.",
        """
        [params.n]
        type = 'int'
        default = 'three'
        [nodes.a]
        value = '${ params.n }'
        """,
        fix=("default = 'three'", "default = 3"),
    ),
    code(
        "GR502",
        "invalid constraint",
        """
        `pattern` applies to strings. `min` and `max` apply to numbers and to the length of strings and lists. `values`
        must have the param's type. Patterns match the whole value in linear time, so lookaround and backreferences are
        not supported.
        """,
        """
        [params.n]
        type = 'int'
        pattern = '^a'
        [nodes.a]
        value = '${ params.n }'
        """,
        fix=("pattern = '^a'", "min = 1"),
    ),
    code(
        "GR503",
        "invalid secret source",
        "A secret needs exactly one source on the worker: an environment variable (`env`) or a file (`file`).",
        """
        [secrets.token]
        env = 'TOKEN'
        file = 'token.txt'
        [nodes.a]
        run = 'true'
        """,
        """
        [secrets.token]
        env = 'TOKEN'
        [nodes.a]
        run = 'true'
        """,
    ),
    code(
        "GR504",
        "undeclared pool",
        """
        Pools in `uses` must be declared under `[resources]` in the same file, except `cluster.NAME` pools, which the
        cluster operator defines.
        """,
        """
        [nodes.a]
        run = 'true'
        uses = { db = 1 }
        """,
        """
        [resources]
        db = 2
        [nodes.a]
        run = 'true'
        uses = { db = 1 }
        """,
    ),
    code(
        "GR505",
        "request exceeds the pool's limit",
        "A step that requests more units than the pool's limit could never start.",
        """
        [resources]
        db = 2
        [nodes.a]
        run = 'true'
        uses = { db = 3 }
        """,
        fix=("uses = { db = 3 }", "uses = { db = 2 }"),
    ),
    code(
        "GR506",
        "invalid rate",
        "A rate is an integer, `/` and a unit (`s`, `m`, `h` or `d`). For one start every two seconds, write `30/m`.",
        """
        [resources]
        api = { rate = '0/s' }
        [nodes.a]
        run = 'true'
        uses = { api = 1 }
        """,
        fix=("api = { rate = '0/s' }", "api = { rate = '30/m' }"),
    ),
    code(
        "GR507",
        "unknown step in a simulation or test",
        """
        `[sim]` and flow tests identify steps by path, without item indexes: `charge`, `ship/label` for a step in a
        group or sub-flow, `charge.undo` for an undo and `charge/check` for a check.
        """,
        """
        [nodes.charge]
        http = 'https://pay.example.com'
        [sim.mock.charges]
        latency = '5s'
        """,
        fix=("[sim.mock.charges]", "[sim.mock.charge]"),
    ),
    code(
        "GR508",
        "pool used as a machine resource",
        """
        The top-level `[resources]` table declares pools, which steps acquire with `uses`. A node's `resources` key
        reserves capacity on its worker. If a name is both a pool and a machine resource, list it under both keys.
        """,
        """
        [resources]
        db = 2
        [nodes.a]
        run = 'true'
        resources = { db = 1 }
        """,
        """
        [resources]
        db = 2
        [nodes.a]
        run = 'true'
        uses = { db = 1 }
        resources = { cpu = 2 }
        """,
    ),
    code(
        "GR509",
        "default of a secret param",
        "A default is part of the plan, which is stored unencrypted. A secret param can have only an empty one.",
        """
        [params]
        token = { type = 'string', secret = true, default = 'hunter2' }
        [nodes.a]
        run = 'true'
        env.TOKEN = '${ params.token }'
        """,
        fix=(", default = 'hunter2' }", " }"),
    ),
    code(
        "GR310",
        "`Decimal` passed to a parameter without an annotation",
        """
        A DAG stores a `Decimal` as a string, and only an annotation turns it back. Strings compare differently: "9.50"
        is greater than "100.00".
        """,
        """
        from decimal import Decimal

        from graft import flow, task


        @task
        def quote() -> Decimal:
            return Decimal("9.50")


        @task
        def show(price) -> None:
            print(price)


        @flow
        def prices():
            show(quote())
        """,
        fix=("show(price)", "show(price: Decimal)"),
        language="python",
    ),
)
