"""Codes for dependencies, catches and ineffective settings."""

from __future__ import annotations

from graft_dsl.codes.code import Code, code

CODES: tuple[Code, ...] = (
    code(
        "GR201",
        "unknown dependency",
        "`needs` can only name nodes in the same scope: the top level of the flow, or the same group.",
        """
        [nodes.fetch]
        run = 'true'
        [nodes.b]
        needs = ['fetsh']
        run = 'true'
        """,
        fix=("needs = ['fetsh']", "needs = ['fetch']"),
    ),
    code(
        "GR202",
        "node depends on itself",
        "A node starts after its dependencies finish, so it cannot depend on itself or on its enclosing group.",
        """
        [nodes.a]
        run = 'true'
        needs = ['a']
        """,
        """
        [nodes.a]
        run = 'true'
        """,
    ),
    code(
        "GR203",
        "dependency cycle",
        """
        These nodes wait for each other, so none can start. `needs`, `catch` and references to other nodes all create
        edges. Remove one of them. For repeated work, use `for_each` or `repeat`.
        """,
        """
        [nodes.a]
        needs = ['c']
        run = 'true'
        [nodes.b]
        needs = ['a']
        run = 'true'
        [nodes.c]
        needs = ['b']
        run = 'true'
        """,
        """
        [nodes.a]
        run = 'true'
        [nodes.b]
        needs = ['a']
        run = 'true'
        [nodes.c]
        needs = ['b']
        run = 'true'
        """,
    ),
    code(
        "GR204",
        "unreachable node",
        """
        The node's join can never be satisfied: its dependencies are mutually exclusive, or the scope fails first. To
        run a node after a failure that still fails the run, put it in `finally`, where `when` can test `run.status`.
        """,
        """
        [nodes.a]
        run = 'true'
        [nodes.b]
        needs = ['a']
        join = 'any_failed'
        run = 'true'
        """,
        """
        [nodes.a]
        run = 'true'
        on_failure = 'continue'
        [nodes.b]
        needs = ['a']
        join = 'any_failed'
        run = 'true'
        """,
    ),
    code(
        "GR205",
        "unknown catch target",
        "`to` must name a node in the same scope. That node starts when the failure is caught.",
        """
        [nodes.a]
        run = 'true'
        catch = [{ on = ['*'], to = 'tidyy' }]
        [nodes.tidy]
        run = 'true'
        """,
        fix=("catch = [{ on = ['*'], to = 'tidyy' }]", "catch = [{ on = ['*'], to = 'tidy' }]"),
    ),
    code(
        "GR206",
        "invalid catch target",
        """
        A catch target is started only by its `catch`. It cannot have `needs` or `join`, or handle its own failure.
        `ends = "failed"` is valid only on a catch target.
        """,
        """
        [nodes.a]
        run = 'true'
        ends = 'failed'
        """,
        """
        [nodes.a]
        run = 'true'
        catch = [{ on = ['*'], to = 'b' }]
        [nodes.b]
        run = 'true'
        ends = 'failed'
        """,
    ),
    code(
        "GR207",
        "dependency crosses a scope boundary",
        """
        A group starts and finishes as a unit. Outer nodes must depend on the group, and dependencies on outer nodes
        must be declared on the group. `finally` nodes always start after all other nodes have finished.
        """,
        """
        [nodes.a]
        run = 'true'
        [nodes.g.nodes.b]
        needs = ['a']
        run = 'true'
        """,
        """
        [nodes.a]
        run = 'true'
        [nodes.g]
        needs = ['a']
        [nodes.g.nodes.b]
        run = 'true'
        """,
    ),
    code(
        "GR208",
        "duplicate dependency",
        "`needs` lists the same node twice. This is a warning.",
        """
        [nodes.a]
        run = 'true'
        [nodes.b]
        needs = ['a', 'a']
        run = 'true'
        """,
        fix=("needs = ['a', 'a']", "needs = ['a']"),
    ),
    code(
        "GR209",
        "reference to a finally node",
        "`finally` nodes run last, so only other `finally` nodes can reference them.",
        """
        [nodes.a]
        value = '${ tidy.out }'
        [finally.tidy]
        run = 'true'
        """,
        fix=("value = '${ tidy.out }'", "value = 1"),
    ),
    code(
        "GR210",
        "impossible error type",
        """
        `retry` or `catch` lists an error type that this node cannot raise. Error types are built in, specific to a kind
        (`exit` and `signal` for commands, `http` for requests, `python` for functions), or defined by a `fail` node.
        """,
        """
        [nodes.a]
        run = 'true'
        retry = { on = ['http.503'] }
        """,
        fix=("run = 'true'", "http = 'https://example.com'"),
    ),
    code(
        "GR211",
        "unsupported template syntax",
        """
        Graft evaluates `${ … }` and passes `{{ … }}` through unchanged. A `run` script goes straight to the shell,
        which rejects `${{ github.sha }}` and `${ matrix.os }` as a "bad substitution". Pass values through `env`.
        """,
        """
        [nodes.a]
        run = 'echo "$ID"'
        env = { ID = '{{ run.id }}' }
        """,
        fix=("{{ run.id }}", "${ run.id }"),
    ),
    code(
        "GR212",
        "setting has no effect",
        """
        Another rule always takes precedence. A node whose dependencies were all skipped is skipped too, so its
        `default()` is never used. `retry.never` overrides `retry.on`. The first matching catch wins. An outer timeout
        fires before a longer inner one. By default a node is skipped when a dependency fails, so a `when` that tests
        for that failure is never evaluated. An unhandled failure stops even a node with `join = "all_done"`, so a
        report or a teardown belongs in `finally`.
        """,
        """
        [params.fast]
        type = 'bool'
        [nodes.slow]
        when = 'not params.fast'
        value = 1
        [nodes.sum]
        value = '${ default(slow.out, 0) + 1 }'
        """,
        """
        [params.fast]
        type = 'bool'
        [nodes.slow]
        when = 'not params.fast'
        value = 1
        [nodes.sum]
        join = 'all_done'
        value = '${ default(slow.out, 0) + 1 }'
        """,
    ),
    code(
        "GR213",
        "command line used as a program name",
        """
        `exec` starts a program without a shell, so strings are not split at spaces. List the program and each argument
        separately.
        """,
        """
        [nodes.a]
        exec = ['ls -l']
        """,
        fix=("exec = ['ls -l']", "exec = ['ls', '-l']"),
    ),
    code(
        "GR214",
        "nothing to undo",
        """
        An `undo` compensates for a step when its scope fails. `finally` nodes run after compensation, and a step with
        `effect = "pure"` has no side effect, so neither can have one.
        """,
        """
        [nodes.a]
        run = './count'
        effect = 'pure'
        undo = { run = './forget' }
        """,
        """
        [nodes.a]
        run = './record'
        undo = { run = './forget' }
        """,
    ),
    code(
        "GR215",
        "reference to another step's idempotency key",
        """
        `NODE.key` is a step's idempotency key, which is the same for all its attempts. Only the step, its `undo` and
        its `check` can read it. If other steps need it, return it in the result.
        """,
        """
        [nodes.a]
        run = './pay'
        [nodes.b]
        value = '${ a.key }'
        """,
        """
        [nodes.a]
        run = './pay'
        undo = { run = './refund "$KEY"', env = { KEY = '${ a.key }' } }
        """,
    ),
    code(
        "GR216",
        "item key is not unique",
        "`each_key` identifies the items of a map, so it must depend on the item or its index.",
        """
        [nodes.pick]
        for_each = [{ id = 'a' }, { id = 'b' }]
        each_key = 'id'
        run = 'true'
        """,
        fix=("each_key = 'id'", "each_key = '${ item.id }'"),
    ),
    code(
        "GR217",
        "unknown or invalid template",
        """
        `use` must name a table under `[templates]`, in this file or an included one. A template contains node keys and
        cannot use another template.
        """,
        """
        [templates.api]
        retry = { attempts = 5 }
        [nodes.a]
        use = 'apis'
        run = 'true'
        """,
        fix=("use = 'apis'", "use = 'api'"),
    ),
    code(
        "GR218",
        "node after a handler would run although nothing failed",
        """
        A `catch` target is skipped if nothing fails, and the default join ignores that if another dependency has
        succeeded. Below, a successful release would be rolled back. State the `join`. A node that also depends on the
        success path merges the two paths, and needs none.
        """,
        """
        [nodes.snapshot]
        run = './snapshot'
        [nodes.release]
        needs = ['snapshot']
        run = './release'
        catch = [{ on = ['*'], to = 'alert' }]
        [nodes.alert]
        run = './alert'
        [nodes.roll_back]
        needs = ['alert', 'snapshot']
        run = './roll-back'
        """,
        fix=("run = './roll-back'", "join = 'all_succeeded'\n        run = './roll-back'"),
    ),
    code(
        "GR219",
        "undo depends on a result that may be missing",
        """
        A step that times out may have taken effect, so it is undone even though it has no result. An undo that requires
        the result cannot start, and the run waits for an operator. This is a warning.
        """,
        """
        [nodes.hold]
        run = './hold'
        timeout = '10s'
        undo = { run = './release', stdin = '${ hold.out }' }
        """,
        """
        [nodes.hold]
        run = './hold'
        timeout = '10s'
        undo = { run = './release "$GRAFT_UNDOES_KEY"' }
        """,
    ),
    code(
        "GR220",
        "ambiguous working directory for an undo",
        """
        An undo normally inherits `cwd` from its step. This one mentions that directory, or a script next to the flow,
        so it runs in the flow's directory instead. Set `cwd` on the undo to silence this warning.
        """,
        """
        [nodes.build]
        run = 'touch lock'
        cwd = 'out'
        undo = { run = 'rm -f out/lock' }
        """,
        fix=("undo = { run = 'rm -f out/lock' }", "undo = { run = 'rm -f out/lock', cwd = '.' }"),
    ),
    code(
        "GR221",
        "affinity rule cannot be enforced",
        """
        `same_as` and `apart_from` name a task that runs on one member and finishes first, so not a map, a loop or a
        group. A required rule cannot name a cached step or involve an external executor.
        """,
        """
        [nodes.build]
        run = 'make'
        cache = '1d'
        [nodes.test]
        run = 'make test'
        affinity = { same_as = 'build' }
        """,
        fix=("{ same_as = 'build' }", "{ prefer = { same_as = 'build' } }"),
    ),
    code(
        "GR222",
        "dependency on a step that may be skipped",
        """
        By default, a step runs if none of its dependencies failed and at least one succeeded. A skipped step in
        `.after()` therefore blocks it only if it has no other dependency, such as an argument that a task computes.
        State the meaning: `join="all_succeeded"` skips the step too, and `join="all_done"` runs it. `all_done` also
        runs it after a failure that `catch` or `on_failure` handles, even one further upstream that caused the skip. To
        prevent that, set `join="none_failed"`, and also depend on a step that always runs.
        """,
        """
        from graft import approval, flow, shell


        @flow
        def refund(cents: int):
            review = approval("Refund this?").when(cents > 1000)
            shell("./pay").after(review)
        """,
        fix=('shell("./pay")', 'shell("./pay", join="all_done")'),
        language="python",
    ),
    code(
        "GR223",
        "signal, timer or guard that no step waits for",
        """
        The order of statements does not order steps. A signal or a timer holds back only the steps that depend on it.
        If it is meant to run alongside them, declare it last. This is a warning, also for a conditional `fail` that
        follows a wait or belongs to an app.
        """,
        """
        from graft import flow, shell, sleep


        @flow
        def purge():
            grace = sleep("1h")
            shell("./purge")
        """,
        fix=('shell("./purge")', 'shell("./purge").after(grace)'),
        language="python",
    ),
    code(
        "GR224",
        "loser of a race is not cancelled",
        """
        `join = "any_succeeded"` cancels the losers unless another node waits for them, and reading a node's status
        or result waits for it. Read them in the node with that join, and pass on its result. To let a loser finish,
        list it in the reader's `needs`. This is a warning.
        """,
        """
        [nodes.paid]
        wait = 'signal'
        [nodes.late]
        sleep = '1d'
        [nodes.first]
        needs = ['paid', 'late']
        join = 'any_succeeded'
        value = true
        [nodes.expired]
        value = '${ late.status == "succeeded" }'
        """,
        fix=("value = true\n        [nodes.expired]\n        ", ""),
    ),
    code(
        "GR225",
        "invalid `targets`",
        """
        `targets` names top-level nodes. A run has only those, their dependencies and their handlers, so `[outputs]`
        cannot read any other node.
        """,
        """
        targets = ['build']
        [nodes.build]
        run = 'true'
        [nodes.docs]
        run = 'true'
        [outputs]
        pages = '${ docs.out }'
        """,
        fix=("targets = ['build']", "targets = ['build', 'docs']"),
    ),
    code(
        "GR226",
        "approval or guard that no step waits for",
        """
        The order of declarations does not order steps, so those after an approval would run while it is still open,
        and those after a conditional `fail` in Python before its condition is known. Pass it to `.after()` of each
        step that must wait, or add it to their `needs`. If none must, declare it last.
        """,
        """
        from graft import approval, flow, shell


        @flow
        def purge():
            review = approval("Purge the archive?")
            shell("./purge")
        """,
        fix=('shell("./purge")', 'shell("./purge").after(review)'),
        language="python",
    ),
    code(
        "GR227",
        "protection would be dropped",
        """
        A node in a flow file inherits nothing from its `@task`, so it must repeat `effect = "once"`, `check`, `undo`,
        `concurrency` and `uses`. The `[concurrency]` of a flow does not apply when a DAG calls it, so the calling node
        needs its own. An undo cannot have its task's `concurrency`.
        """,
        """
        [nodes.deploy]
        flow = 'deploy.toml'
        """,
        fix=("flow = 'deploy.toml'", "flow = 'deploy.toml'\n        concurrency = { limit = 1 }"),
        files={"deploy.toml": "[concurrency]\nlimit = 1\n[nodes.push]\nrun = './push'\n"},
    ),
    code(
        "GR228",
        "script for another interpreter",
        "A shell runs the script, and takes its `#!` line for a comment. Name the interpreter in `shell`.",
        """
        [nodes.a]
        run = '''#!/usr/bin/env python3
        print(1)'''
        """,
        """
        [nodes.a]
        shell = ['python3', '-c']
        run = 'print(1)'
        """,
    ),
    code(
        "GR229",
        "`{{ … }}` names a param or a node",
        """
        Graft evaluates only `${ … }`, so the braces would reach the step. Pass a value to a script through `env`. If
        the template is meant for another program, keep it in a file, or write its first braces as `${ '{{' }` in a
        value. A `run` script has no such escape: put that value in `env`.
        """,
        """
        [params.who]
        type = 'string'
        [nodes.a]
        run = 'echo "$WHO"'
        env = { WHO = '{{ params.who }}' }
        """,
        fix=("{{ params.who }}", "${ params.who }"),
    ),
)
