"""Codes of types and arguments, of sub-flows and included files, and of what a flow declares."""

from __future__ import annotations

from graft_dsl.codes.code import Code, code

CODES: tuple[Code, ...] = (
    code(
        "GR301",
        "a parameter is missing",
        """
        The function, or the flow, has a parameter without a default that `with` does not give.
        """,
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
        "an unknown parameter",
        """
        `with` names a parameter that the function, or the flow, does not have.
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 }, currncy = 'EUR' }
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 }, currency = 'EUR' }
        """,
    ),
    code(
        "GR303",
        "an argument of another type",
        """
        The value has another type than the parameter it is for: see `[params]` of the flow, or the
        function's annotations.
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = 'o1' }
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 } }
        """,
    ),
    code(
        "GR304",
        "not a text",
        """
        Variables, arguments, headers and the standard input are texts. Lists and tables have several: say
        which one, with `json(x)`, `join(x, ',')`, or a field.
        """,
        """
        [nodes.a]
        value = [1, 2]
        [nodes.b]
        run = 'true'
        env = { ALL = '${ a.out }' }
        """,
        """
        [nodes.a]
        value = [1, 2]
        [nodes.b]
        run = 'true'
        env = { ALL = '${ json(a.out) }' }
        """,
    ),
    code(
        "GR305",
        "returns does not fit",
        """
        `returns` declares the type of the result, and `output`, or the function's annotation, gives another
        one.
        """,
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
        "the Python function cannot be called",
        """
        The module or the function is not there, seen from the directory of the flow file and the Python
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
        "nothing to map over",
        """
        `for_each` takes a list or a table, or an expression that gives one. What a command prints is one text:
        `output = "lines"` on its node makes a list of the lines, `output = "json"` reads a list that it prints.
        """,
        """
        [nodes.a]
        for_each = '${ 5 }'
        value = '${ item }'
        """,
        """
        [nodes.a]
        for_each = '${ range(5) }'
        value = '${ item }'
        """,
    ),
    code(
        "GR308",
        "a value outside a param's limits",
        """
        The sub-flow's param says `values`, `pattern`, `min` or `max`, and the value that is written here is
        outside them: the run would fail when it comes to this node.
        """,
        """
        [nodes.a]
        flow = 'pick.toml'
        with = { size = 'huge' }
        """,
        """
        [nodes.a]
        flow = 'pick.toml'
        with = { size = 'large' }
        """,
        files={"pick.toml": "[params.size]\ntype = 'string'\npattern = 'small|large'\n[nodes.a]\nvalue = 1\n"},
    ),
    code(
        "GR401",
        "a file that the flow names cannot be read",
        """
        `flow` and `include` name files, from the directory of the file that says it.
        """,
        """
        [nodes.a]
        flow = 'pic.toml'
        """,
        """
        [nodes.a]
        flow = 'pick.toml'
        """,
        files={"pick.toml": "[nodes.x]\nvalue = 1\n"},
    ),
    code(
        "GR402",
        "flows that include each other",
        """
        A flow that contains itself would have no end. The files are shown in the order in which they
        include each other.
        """,
        """
        [nodes.a]
        flow = 'flow.toml'
        """,
        """
        [nodes.a]
        flow = 'pick.toml'
        """,
        files={"pick.toml": "[nodes.x]\nvalue = 1\n"},
    ),
    code(
        "GR403",
        "flows are nested too deep",
        """
        Flows include flows at most 16 levels deep.
        """,
    ),
    code(
        "GR404",
        "a file outside of the project",
        """
        `flow` and `include` name files of the same project: of the repository that the flow is in (`.git`, `.hg`,
        `.jj`), or else of the closest directory with a `pyproject.toml` or a `.graftignore`, or else of the flow's
        own directory. A link counts as the file that it leads to. So checking somebody else's flow reads only what
        came with it, and sending a flow to a cluster sends nothing else. `--allow-outside` takes files from anywhere.
        """,
        """
        [nodes.a]
        flow = '/srv/flows/pick.toml'
        """,
        """
        [nodes.a]
        flow = 'pick.toml'
        """,
        files={"pick.toml": "[nodes.x]\nvalue = 1\n"},
    ),
    code(
        "GR501",
        "a wrong default",
        """
        The default of a param has another type than the param, or breaks its limits.
        """,
        """
        [params.n]
        type = 'int'
        default = 'three'
        [nodes.a]
        value = '${ params.n }'
        """,
        """
        [params.n]
        type = 'int'
        default = 3
        [nodes.a]
        value = '${ params.n }'
        """,
    ),
    code(
        "GR502",
        "a limit that does not fit",
        """
        `pattern` limits strings; `min` and `max` limit numbers, and the length of strings and lists;
        `values` are of the param's type. A pattern has to match the whole value, and is written in the part
        of regular expressions that can be matched in linear time: no look-around, no back references.
        """,
        """
        [params.n]
        type = 'int'
        pattern = '^a'
        [nodes.a]
        value = '${ params.n }'
        """,
        """
        [params.n]
        type = 'int'
        min = 1
        [nodes.a]
        value = '${ params.n }'
        """,
    ),
    code(
        "GR503",
        "the source of a secret",
        """
        A secret comes from one place: an environment variable (`env`) or a file (`file`) of the member that
        runs the step.
        """,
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
        "a pool that is not declared",
        """
        `uses` takes from the pools that `[resources]` of the same file declares. Those that are called
        `cluster.NAME` belong to the operator of the cluster, and are not declared in a flow.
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
        "more than a pool has",
        """
        A step that takes more than the limit of a pool could never start.
        """,
        """
        [resources]
        db = 2
        [nodes.a]
        run = 'true'
        uses = { db = 3 }
        """,
        """
        [resources]
        db = 2
        [nodes.a]
        run = 'true'
        uses = { db = 2 }
        """,
    ),
    code(
        "GR506",
        "not a rate",
        """
        A rate is a whole number, `/` and a unit: `s`, `m`, `h` or `d`. Half a start in a second is `30/m`.
        """,
        """
        [resources]
        api = { rate = '0/s' }
        [nodes.a]
        run = 'true'
        uses = { api = 1 }
        """,
        """
        [resources]
        api = { rate = '30/m' }
        [nodes.a]
        run = 'true'
        uses = { api = 1 }
        """,
    ),
    code(
        "GR507",
        "a step that the simulation does not know",
        """
        `[sim]` and the cases of `graft test` name steps by their paths without items: `charge`, `ship/label` for what
        is in a group or a sub-flow, `charge.undo` for an undo and `charge/check` for a check.
        """,
        """
        [nodes.charge]
        http = 'https://pay.example.com'
        [sim.mock.charges]
        latency = '5s'
        """,
        """
        [nodes.charge]
        http = 'https://pay.example.com'
        [sim.mock.charge]
        latency = '5s'
        """,
    ),
    code(
        "GR508",
        "a pool is not part of a machine",
        """
        `[resources]` at the top of a flow declares pools, and steps take from them with `uses`. `resources` of a
        node is another thing: what the step needs of the machine that runs it. A name may be both, if the node says
        both.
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
)
