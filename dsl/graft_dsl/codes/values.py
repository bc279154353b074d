"""Codes for files, keys and values."""

from __future__ import annotations

from graft_dsl.codes.code import Code, code

CODES: tuple[Code, ...] = (
    code(
        "GR001",
        "invalid TOML",
        """
        The file has a TOML syntax error at or just before the marked position. Check that strings are quoted, keys are
        followed by `=`, and each `[table]` header is on its own line. The additions of TOML 1.1, such as a line break
        in an inline table, need tomli 2.4 or later.
        """,
        """
        [nodes.hello]
        run = echo hello
        """,
        fix=("run = echo hello", "run = 'echo hello'"),
    ),
    code(
        "GR002",
        "duplicate key",
        "TOML allows each key only once. Remove one of the two definitions.",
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
        "cannot read the file",
        "The path does not exist, is not a regular file, or is not readable.",
    ),
    code(
        "GR004",
        "invalid UTF-8",
        "TOML files must be encoded as UTF-8.",
        """
        name = 'café'
        [nodes.hello]
        run = 'true'
        """,
        fix=("name = 'café'", "name = 'cafe'"),
        encoding="latin-1",
    ),
    code(
        "GR005",
        "file too large",
        "A flow file is limited to 16 MiB and 250,000 keys and items. Move data into files that the steps read.",
    ),
    code(
        "GR006",
        "unsupported language version",
        "The `graft` key requests a newer version of the flow language than this release supports. Upgrade Graft.",
        """
        graft = 2
        [nodes.hello]
        run = 'true'
        """,
        fix=("graft = 2", "graft = 1"),
    ),
    code(
        "GR007",
        "nested too deeply",
        "Values can be nested 32 levels deep, and groups 16. Move deeper structures into data files or sub-flows.",
        "[nodes.x]\nvalue = " + "[" * 40 + "]" * 40,
        """
        [nodes.x]
        value = [[[]]]
        """,
    ),
    code(
        "GR008",
        "too many diagnostics",
        "Only the first 100 diagnostics of a file are shown. One mistake near the top often causes most of them.",
    ),
    code(
        "GR010",
        "unknown key",
        """
        This key is not valid here. For a key from another tool, the hint shows Graft's equivalent. `graft schema`
        prints a JSON Schema for completion in editors.
        """,
        """
        [nodes.hello]
        run = 'true'
        timout = '5s'
        """,
        fix=("timout = '5s'", "timeout = '5s'"),
    ),
    code(
        "GR012",
        "wrong value type",
        "The key requires a different TOML type. Lists use brackets, tables use braces, and strings use quotes.",
        """
        [nodes.a]
        run = 'true'
        [nodes.b]
        run = 'true'
        needs = 'a'
        """,
        fix=("needs = 'a'", "needs = ['a']"),
    ),
    code(
        "GR013",
        "invalid choice",
        "The key accepts only the listed values.",
        """
        [nodes.a]
        run = 'true'
        output = 'jsn'
        """,
        fix=("output = 'jsn'", "output = 'json'"),
    ),
    code(
        "GR014",
        "out of range",
        "The number is outside the allowed range, or a glob pattern leaves its directory in a computed way.",
        """
        [nodes.a]
        run = 'true'
        retry = { attempts = 0 }
        """,
        fix=("retry = { attempts = 0 }", "retry = { attempts = 3 }"),
    ),
    code(
        "GR015",
        "invalid duration",
        """
        A duration is a number with a unit (ms, s, m, h, d or w), such as `500ms`, `1.5h` or `1h 30m`. The unit is
        required.
        """,
        """
        [nodes.a]
        run = 'true'
        timeout = 30
        """,
        fix=("timeout = 30", "timeout = '30s'"),
    ),
    code(
        "GR017",
        "invalid name",
        """
        A name starts with a letter, followed by letters, digits or `_`. Node names may also contain `-`, and are then
        referenced as `nodes['build-wheel'].out`. A node may share its name with a function such as `count`. `params`,
        `run`, `item` and `secrets` are reserved. Item names also cannot be keywords such as `if`, `in` or `not`.
        """,
        """
        [nodes."fetch order"]
        run = 'true'
        """,
        fix=('[nodes."fetch order"]', "[nodes.fetch-order]"),
    ),
    code(
        "GR018",
        "duplicate name",
        "A scope's nodes, its `finally` nodes and the item of a map share one namespace.",
        """
        [nodes.a]
        run = 'true'
        [finally.a]
        run = 'true'
        """,
        fix=("[finally.a]", "[finally.tidy]"),
    ),
    code(
        "GR019",
        "missing key",
        "A required key is missing.",
        """
        [nodes.a]
        http = { method = 'GET' }
        """,
        fix=("http = { method = 'GET' }", "http = { method = 'GET', url = 'https://example.com' }"),
    ),
    code(
        "GR020",
        "multiple node kinds",
        "A node has exactly one kind, such as `run` or `python`. Split it into two nodes.",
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
        "missing node kind",
        "A node needs a kind, such as `run` or `python`, unless it has only `needs` and `doc`.",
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
        "key not allowed here",
        "The key does not apply to this kind of node. The diagnostic lists the kinds that support it.",
        """
        [nodes.a]
        sleep = '5s'
        env = { X = '1' }
        """,
        fix=("sleep = '5s'", "run = 'sleep $X'"),
    ),
    code(
        "GR023",
        "key requires another key",
        "The key is valid only together with another key, which is missing.",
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
        "key cannot have a default",
        """
        `[defaults]` accepts common keys such as `timeout`, `retry` and `env`. `[defaults.KIND]` also accepts keys
        specific to that kind. Dependencies and maps must be set per node.
        """,
        """
        [defaults]
        needs = ['a']
        [nodes.a]
        run = 'true'
        """,
        fix=("needs = ['a']", "timeout = '1m'"),
    ),
    code(
        "GR025",
        "template in a shell script",
        """
        To prevent shell injection, `run` is passed to the shell unchanged. Pass values through `env`, `stdin` or the
        arguments of `exec`. Shell variables such as `$NAME` and `${NAME:-x}` work as usual.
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
        "value must be a constant",
        """
        Names, included files, the defaults of params and most limits are fixed at compile time. A node's `timeout`,
        `max_parallel`, `priority`, `repeat.every` and `repeat.max` can be templates.
        """,
        """
        [params.t]
        type = 'duration'
        [nodes.a]
        run = 'true'
        total_timeout = '${ params.t }'
        """,
        """
        [nodes.a]
        run = 'true'
        total_timeout = '5s'
        """,
    ),
    code(
        "GR027",
        "invalid error type",
        """
        The pattern cannot match any error. Valid types include `timeout`, `exit.1`, `signal.SIGKILL`, `http.404`,
        `http.5xx`, `http.connect`, `python.ValueError`, `expression`, `output_schema`, `too_large`, `lost_member`,
        `rejected` and those of `fail` nodes. `exit` or `exit.*` matches a whole family, and `*` matches everything.
        """,
        """
        [nodes.a]
        run = 'true'
        retry = { on = ['exit.one'] }
        """,
        fix=("retry = { on = ['exit.one'] }", "retry = { on = ['exit.1'] }"),
    ),
    code(
        "GR028",
        "invalid type",
        """
        Valid types are `string int float bool date datetime duration bytes record any`, `list[T]`, `table[T]`,
        optionals (`T?`), unions (`int | string`), `enum["a", "b"]` and tables of fields.
        """,
        """
        [nodes.a]
        run = 'true'
        output = 'json'
        returns = 'strng'
        """,
        fix=("returns = 'strng'", "returns = 'string'"),
    ),
    code(
        "GR029",
        "invalid Python target",
        """
        A target has the form `module:name`, as in `shop.pricing:quote`, and names a function or class. A single word
        refers to a node type registered by an installed package; `graft nodes ls` lists them.

        A string in `check`, `undo` or a hook is a target too. For a shell command, write a table:
        `check = { run = "test -e done" }`.
        """,
        """
        [nodes.a]
        python = 'shop.total'
        with = { order = { cents = 5 } }
        """,
        fix=("python = 'shop.total'", "python = 'shop:total'"),
    ),
    code(
        "GR030",
        "number not representable in JSON",
        "Flow values are stored as JSON. Floats must be finite, and integers must fit in 64 bits.",
        """
        [nodes.a]
        value = { limit = inf }
        """,
        fix=("value = { limit = inf }", "value = { limit = 1e300 }"),
    ),
    code(
        "GR031",
        "shell is missing `-c`",
        """
        The `run` script is appended to `shell` as its last argument. Without `-c`, the shell treats it as a file name.
        """,
        """
        [nodes.a]
        run = 'echo hello'
        shell = ['bash']
        """,
        fix=("shell = ['bash']", "shell = ['bash', '-c']"),
    ),
    code(
        "GR032",
        "unsafe retry of an at-most-once step",
        """
        A step with `effect = "once"` can be retried only after errors that prove it had no effect. List those exit
        codes, exceptions or HTTP statuses in `retry.on`. After a timeout, a kill or a lost connection, the outcome is
        uncertain until the step's `check` or `graft resolve` settles it.
        """,
        """
        [nodes.pay]
        run = './pay'
        effect = 'once'
        retry = {}
        """,
        fix=("retry = {}", "retry = { on = ['exit.75'] }"),
    ),
    code(
        "GR033",
        "invalid cache key component",
        """
        Each component of `cache.key` is `inputs`, `code`, a `${…}` template, or `file:` followed by a glob pattern such
        as `data/*.csv`. Patterns are relative to the flow's directory.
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
        "step cannot be cached",
        """
        A cache hit skips the step, so `cache` cannot be combined with `effect = "once"`, `undo` or `artifacts`. The
        cache key also cannot contain a secret, even hashed: list its components explicitly to leave the secret out.
        """,
        """
        [secrets]
        TOKEN = { env = 'TOKEN' }
        [nodes.a]
        run = './fetch'
        env = { TOKEN = '${ secrets.TOKEN }' }
        cache = '1d'
        """,
        fix=("cache = '1d'", "cache = { key = ['code'], ttl = '1d' }"),
    ),
    code(
        "GR035",
        "key conflicts with `expands`",
        """
        Added nodes are undone, retried and displayed as part of the step that adds them. That step therefore cannot
        have `undo`, `cache` or `effect = "once"`. Set these on the added nodes instead.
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
        "invalid schedule",
        """
        A schedule needs either `every`, or a five-field `cron` expression (minute, hour, day of month, month, day of
        week) with an optional IANA time zone. It cannot set secret params.
        """,
        """
        [nodes.hello]
        run = 'true'
        [[schedules]]
        cron = '0 25 * * *'
        """,
        fix=("cron = '0 25 * * *'", "cron = '0 23 * * *'"),
    ),
    code(
        "GR521",
        "invalid trigger",
        """
        A trigger needs exactly one of `webhook` (with the name of a secret), `file` (a glob pattern) and `flow` (the
        name of another flow, or a list of them with `match`). It cannot set secret params.
        """,
        """
        [nodes.hello]
        run = 'true'
        [[triggers]]
        file = 'incoming/'
        """,
        fix=("file = 'incoming/'", "file = 'incoming/*.csv'"),
    ),
    code(
        "GR522",
        "webhook header of another scheme",
        """
        Stripe, Slack and Standard Webhooks sign a timestamp together with the body, so `token` and `hmac` reject their
        deliveries. Set `webhook` to `stripe`, `slack` or `standard`. This is a warning.
        """,
        """
        secrets.HOOK = { env = 'HOOK_SECRET' }
        [nodes.hello]
        run = 'true'
        [[triggers]]
        secret = 'HOOK'
        webhook = 'hmac'
        header = 'Stripe-Signature'
        """,
        fix=("'hmac'\n        header = 'Stripe-Signature'", "'stripe'"),
    ),
    code(
        "GR523",
        "trigger does not read the event",
        """
        A param is a template, so it needs `${ … }` around an expression. The names in `trigger.headers` are in lower
        case. This is a warning.
        """,
        """
        params.path = { type = 'string' }
        [nodes.hello]
        exec = ['echo', '${ params.path }']
        [[triggers]]
        file = 'incoming/*.csv'
        params.path = 'trigger.path'
        """,
        fix=("'trigger.path'", "'${ trigger.path }'"),
    ),
)
