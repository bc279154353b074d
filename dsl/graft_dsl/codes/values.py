"""Codes of a file, its keys and their values."""

from __future__ import annotations

from graft_dsl.codes.code import Code, code

CODES: tuple[Code, ...] = (
    code(
        "GR001",
        "not TOML",
        """
        The file does not follow the grammar of TOML. The place is where reading stopped; the mistake is
        there or just before. Texts are in quotes, keys and values are joined by `=`, a `[table]` has a line
        of its own.
        """,
        """
        [nodes.hello]
        run = echo hello
        """,
        """
        [nodes.hello]
        run = 'echo hello'
        """,
    ),
    code(
        "GR002",
        "a key is set twice",
        """
        TOML allows each key once. Both places are shown; remove one.
        """,
        """
        [nodes.hello]
        run = 'echo hello'
        timeout = '5s'
        timeout = '9s'
        """,
        """
        [nodes.hello]
        run = 'echo hello'
        timeout = '9s'
        """,
    ),
    code(
        "GR003",
        "the file cannot be read",
        """
        There is no such file, it is a directory or a device, or its permissions forbid it.
        """,
    ),
    code(
        "GR004",
        "not UTF-8",
        """
        TOML files are UTF-8. Save the file in that encoding.
        """,
        """
        name = 'café'
        [nodes.hello]
        run = 'true'
        """,
        """
        name = 'cafe'
        [nodes.hello]
        run = 'true'
        """,
        encoding="latin-1",
    ),
    code(
        "GR005",
        "the file is too large",
        """
        A flow file has at most 16 MiB, and 250,000 keys and items. Data belongs in files that the nodes read.
        """,
    ),
    code(
        "GR006",
        "a newer version of the language",
        """
        `graft = 1` names the version of the language. This Graft does not know the version of this file:
        use a newer one.
        """,
        """
        graft = 2
        [nodes.hello]
        run = 'true'
        """,
        """
        graft = 1
        [nodes.hello]
        run = 'true'
        """,
    ),
    code(
        "GR007",
        "nested too deep",
        """
        Values nest at most 32 levels deep, groups 16. Deeper structures belong in sub-flows, or into
        files of data.
        """,
        "[nodes.x]\nvalue = " + "[" * 40 + "]" * 40,
        """
        [nodes.x]
        value = [[[]]]
        """,
    ),
    code(
        "GR008",
        "more problems than are shown",
        """
        Of a file with very many problems, the first hundred are shown in the order of their places, and how
        many more there are. Often one mistake near the top causes most of them.
        """,
    ),
    code(
        "GR010",
        "unknown key",
        """
        The language has no such key at this place. If it is a key of another tool, the suggestion says what
        it is called here. `graft schema` prints a JSON Schema that editors complete keys with.
        """,
        """
        [nodes.hello]
        run = 'true'
        timout = '5s'
        """,
        """
        [nodes.hello]
        run = 'true'
        timeout = '5s'
        """,
    ),
    code(
        "GR012",
        "wrong type of value",
        """
        The key takes another type of TOML value: a list in brackets, a table in braces, a text in quotes.
        """,
        """
        [nodes.a]
        run = 'true'
        [nodes.b]
        run = 'true'
        needs = 'a'
        """,
        """
        [nodes.a]
        run = 'true'
        [nodes.b]
        run = 'true'
        needs = ['a']
        """,
    ),
    code(
        "GR013",
        "not one of the choices",
        """
        The key takes one of a few words.
        """,
        """
        [nodes.a]
        run = 'true'
        output = 'jsn'
        """,
        """
        [nodes.a]
        run = 'true'
        output = 'json'
        """,
    ),
    code(
        "GR014",
        "out of range",
        """
        The number is too small or too large for this key, or a pattern leads out of the directory that it is about.
        """,
        """
        [nodes.a]
        run = 'true'
        retry = { attempts = 0 }
        """,
        """
        [nodes.a]
        run = 'true'
        retry = { attempts = 3 }
        """,
    ),
    code(
        "GR015",
        "not a duration",
        """
        A duration is a number and a unit: `500ms`, `90s`, `1.5h`, `2d`, also `1h 30m`. A number without a
        unit could mean anything, so it is refused. Units: ms, s, m, h, d, w.
        """,
        """
        [nodes.a]
        run = 'true'
        timeout = 30
        """,
        """
        [nodes.a]
        run = 'true'
        timeout = '30s'
        """,
    ),
    code(
        "GR017",
        "not a name",
        """
        Names begin with a letter and go on with letters, digits and `_`; those of nodes also with `-`. A
        name is a node first, and a function only where it is called, so a node may be called `count` or
        `split`. One with a dash is read as `nodes['build-wheel'].out`. The roots `params run item secrets`
        cannot be names of nodes, and of an item neither these nor words of the expression language (`if`,
        `in`, `not`, …).
        """,
        """
        [nodes."fetch order"]
        run = 'true'
        """,
        """
        [nodes.fetch-order]
        run = 'true'
        """,
    ),
    code(
        "GR018",
        "a name is taken",
        """
        Two things that can be read at the same place need different names: nodes of a scope and its
        `finally`, and the item of a map.
        """,
        """
        [nodes.a]
        run = 'true'
        [finally.a]
        run = 'true'
        """,
        """
        [nodes.a]
        run = 'true'
        [finally.tidy]
        run = 'true'
        """,
    ),
    code(
        "GR019",
        "something is missing",
        """
        A required key is missing.
        """,
        """
        [nodes.a]
        http = { method = 'GET' }
        """,
        """
        [nodes.a]
        http = { method = 'GET', url = 'https://example.com' }
        """,
    ),
    code(
        "GR020",
        "two kinds",
        """
        A node has exactly one kind, such as `run` or `python`. Make two nodes of it.
        """,
        """
        [nodes.a]
        run = 'true'
        python = 'shop:total'
        """,
        """
        [nodes.a]
        run = 'true'
        [nodes.b]
        needs = ['a']
        python = 'shop:total'
        with = { order = { cents = 5 } }
        """,
    ),
    code(
        "GR021",
        "no kind",
        """
        A node has exactly one kind, the key that says what it does.
        """,
        """
        [nodes.a]
        timeout = '5s'
        """,
        """
        [nodes.a]
        run = 'true'
        timeout = '5s'
        """,
    ),
    code(
        "GR022",
        "a key in the wrong place",
        """
        The key exists, but does not apply to a node of this kind; the message names the kinds that have
        it.
        """,
        """
        [nodes.a]
        sleep = '5s'
        env = { X = '1' }
        """,
        """
        [nodes.a]
        run = 'sleep $X'
        env = { X = '1' }
        """,
    ),
    code(
        "GR023",
        "a key that needs another one",
        """
        The key means something only beside another key, which is missing.
        """,
        """
        [nodes.a]
        run = 'true'
        max_parallel = 4
        """,
        """
        [nodes.a]
        run = 'echo $X'
        env = { X = '${ item }' }
        for_each = [1, 2, 3]
        max_parallel = 4
        """,
    ),
    code(
        "GR024",
        "no default for this key",
        """
        `[defaults]` holds keys that mean the same on many nodes, such as `timeout`, `retry` and `env`;
        `[defaults.KIND]` also those of one kind. Edges and maps belong to one node.
        """,
        """
        [defaults]
        needs = ['a']
        [nodes.a]
        run = 'true'
        """,
        """
        [defaults]
        timeout = '1m'
        [nodes.a]
        run = 'true'
        """,
    ),
    code(
        "GR025",
        "the text of run is not templated",
        """
        A value that is put into the text of a shell command can become part of the program. So `run` is
        handed to the shell unchanged, and values come in through `env`, `stdin`, or the arguments of
        `exec`. Shell variables such as `$NAME` and `${NAME:-x}` are the shell's own, and fine.
        """,
        """
        [params.id]
        type = 'string'
        [nodes.a]
        run = 'echo ${ params.id }'
        """,
        """
        [params.id]
        type = 'string'
        [nodes.a]
        run = 'echo "$ID"'
        env = { ID = '${ params.id }' }
        """,
    ),
    code(
        "GR026",
        "this cannot be computed",
        """
        The plan is made before the flow runs, so what shapes it (names, files, durations, defaults) is
        written out.
        """,
        """
        [params.t]
        type = 'duration'
        [nodes.a]
        run = 'true'
        timeout = '${ params.t }'
        """,
        """
        [nodes.a]
        run = 'true'
        timeout = '5s'
        """,
    ),
    code(
        "GR027",
        "not an error type",
        """
        Error types are `timeout`, `exit.1`, `signal.SIGKILL`, `http.404`, `http.5xx`, `http.connect`,
        `python.ValueError`, `expression`, `output_schema`, `too_large`, `lost_member`, `rejected`, the
        types of `fail`, and `*` for all. `exit` and `exit.*` both mean every `exit.N`; so it is with the
        other families. A spelling that no error could ever have is refused.
        """,
        """
        [nodes.a]
        run = 'true'
        retry = { on = ['exit.one'] }
        """,
        """
        [nodes.a]
        run = 'true'
        retry = { on = ['exit.1'] }
        """,
    ),
    code(
        "GR028",
        "not a type",
        """
        Types are `string int float bool date datetime duration bytes record any`, `list[T]`, `table[T]`,
        `T?` for what may be null, `int | string` for either, `enum["a", "b"]`, and tables of fields.
        """,
        """
        [nodes.a]
        run = 'true'
        output = 'json'
        returns = 'strng'
        """,
        """
        [nodes.a]
        run = 'true'
        output = 'json'
        returns = 'string'
        """,
    ),
    code(
        "GR029",
        "not a Python function",
        """
        A Python target is a module and a function or class in it, with a colon between them: `shop.pricing:quote`.
        A single word is the name of a node type that an installed package registers: `graft nodes ls` lists them.
        """,
        """
        [nodes.a]
        python = 'shop.total'
        with = { order = { cents = 5 } }
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 } }
        """,
    ),
    code(
        "GR030",
        "not a JSON number",
        """
        Values of a flow are JSON values. Infinite numbers and `nan` have no JSON form, and whole numbers
        have 64 bits.
        """,
        """
        [nodes.a]
        value = { limit = inf }
        """,
        """
        [nodes.a]
        value = { limit = 1e300 }
        """,
    ),
    code(
        "GR031",
        "a shell that gets no command",
        """
        The text of `run` is the last argument of `shell`. A shell takes it as a command only behind `-c`;
        without that it looks for a script of this name.
        """,
        """
        [nodes.a]
        run = 'echo hello'
        shell = ['bash']
        """,
        """
        [nodes.a]
        run = 'echo hello'
        shell = ['bash', '-c']
        """,
    ),
    code(
        "GR032",
        "a retry after doubt",
        """
        A step with `effect = "once"` may run only once. It is tried again only after errors by which it surely
        had no effect, and `retry` names them: an exit code, an exception, a status of a server. After a
        timeout, a kill or a lost connection nobody knows; then its `check` says, or a person does with
        `graft resolve`.
        """,
        """
        [nodes.pay]
        run = './pay'
        effect = 'once'
        retry = {}
        """,
        """
        [nodes.pay]
        run = './pay'
        effect = 'once'
        retry = { on = ['exit.75'] }
        """,
    ),
    code(
        "GR033",
        "not a part of a cache key",
        """
        A part of `cache.key` is `inputs`, `code`, a text with `${…}`, or `file:` and a pattern. The pattern
        is seen from the directory of the flow and stays in it: `file:data/*.csv`, `file:lib/**/*.py`.
        """,
        """
        [nodes.a]
        run = './count data/*.csv'
        cache = { key = ['code', 'data/*.csv'], ttl = '1d' }
        """,
        """
        [nodes.a]
        run = './count data/*.csv'
        cache = { key = ['code', 'file:data/*.csv'], ttl = '1d' }
        """,
    ),
    code(
        "GR034",
        "a step that cannot take an earlier result",
        """
        A step with `cache` may take a result without running. That is wrong where running it is the point:
        with `effect = "once"`, and with an `undo`, which would take back what never happened. And no secret
        may be in the key, not even as a digest: name the parts that the result depends on.
        """,
        """
        [secrets]
        TOKEN = { env = 'TOKEN' }
        [nodes.a]
        run = './fetch'
        env = { TOKEN = '${ secrets.TOKEN }' }
        cache = '1d'
        """,
        """
        [secrets]
        TOKEN = { env = 'TOKEN' }
        [nodes.a]
        run = './fetch'
        env = { TOKEN = '${ secrets.TOKEN }' }
        cache = { key = ['code'], ttl = '1d' }
        """,
    ),
    code(
        "GR035",
        "a step that cannot add nodes",
        """
        What a step with `expands` adds belongs to it: it is undone, tried again and shown with it. So the step
        itself has no `undo` and no `cache`, and may run more than once. The nodes that it adds may have all that.
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 } }
        expands = true
        cache = '1d'
        """,
        """
        [nodes.a]
        python = 'shop:total'
        with = { order = { cents = 5 } }
        expands = true
        """,
    ),
    code(
        "GR520",
        "an invalid schedule",
        """
        A schedule has a `cron` with five fields (minute, hour, day of the month, month, day of the week) and
        a time zone of the IANA database, or it has `every`. It gives no secret params.
        """,
        """
        [nodes.hello]
        run = 'true'
        [[schedules]]
        cron = '0 25 * * *'
        """,
        """
        [nodes.hello]
        run = 'true'
        [[schedules]]
        cron = '0 23 * * *'
        """,
    ),
)
