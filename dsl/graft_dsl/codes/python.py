"""Codes for Python flows."""

from __future__ import annotations

from graft_dsl.codes.code import Code, code

CODES: tuple[Code, ...] = (
    code(
        "GR601",
        "exception while building the flow",
        """
        The file could not be read or imported, or the flow function raised an exception. The diagnostic points to the
        innermost frame in your code, and its notes list the callers.
        """,
        """
        from graft import flow, shell


        @flow
        def hello():
            shell("echo hello")
            return {"share": 1 / 0}
        """,
        fix=('return {"share": 1 / 0}', 'return {"share": 1 / 2}'),
        language="python",
    ),
    code(
        "GR602",
        "run-time value used at compile time",
        """
        A `def` flow runs once, at compile time, to declare its steps. Task results and params are placeholders at that
        point, so they do not work in `if`, `for`, `len()` or f-strings. Make the flow an `async def` and await its
        steps: it then runs as ordinary Python. To keep a DAG, use `when` for conditions, `.map()` or `.repeat()` for
        loops, and a task for anything else. This error stops the flow function, so it may hide later ones.
        """,
        """
        from graft import flow, shell


        @flow
        def deploy(env: str):
            if env == "production":
                shell("make backup")
            shell("make deploy")
        """,
        """
        from graft import flow, shell


        @flow
        async def deploy(env: str):
            if env == "production":
                await shell("make backup")
            await shell("make deploy")
        """,
        language="python",
    ),
    code(
        "GR603",
        "building the flow takes too long",
        """
        A flow function must finish within five seconds and declare at most 20,000 steps. Imports do not count towards
        that time, and may take two minutes. `GRAFT_IMPORT_SECONDS` replaces both time limits. Move
        slow work into tasks, and use `.map()` or `.repeat()` for repeated work.
        """,
        """
        from graft import flow, shell


        @flow
        def poll():
            while True:
                shell("make check")
        """,
        """
        from graft import flow, shell


        @flow
        def poll():
            check = shell("make check")
            check.repeat(until=check == "done", every="30s", max=100)
        """,
        language="python",
    ),
    code(
        "GR604",
        "unsupported construct in a flow",
        """
        A flow is serialized, and its steps run in other processes. Tasks must therefore be defined at module level, and
        values must be numbers, strings, lists, dicts, dates or records such as dataclasses. This code is also reported
        when a flow is a generator or calls Trio, when an app's flow is a sub-flow outside its app, or when a file has
        no flow, or several and none was selected with `file.py:flow`. An async flow's steps are checked only as it
        runs.
        """,
        """
        from graft import flow, task


        @task
        def size(file: str) -> int:
            return len(file)


        @flow
        def sizes():
            size(object())
        """,
        fix=("size(object())", 'size("data.csv")'),
        language="python",
    ),
    code(
        "GR605",
        "string looks like a template",
        """
        Python strings are always literal, so that data is never mistaken for an expression: `${…}` is not evaluated.
        Pass params and results directly. Use `expression(…)` for values that the flow function cannot access, such as
        `run` in a hook or `schedule` in a schedule.
        """,
        """
        from graft import flow, shell


        @flow(on={"failure": {"run": 'echo "$WHAT"', "env": {"WHAT": "${ run.id } failed"}}})
        def backup():
            shell("make backup")
        """,
        """
        from graft import expression, flow, shell, template

        WHAT = template("{} failed", expression("run.id"))


        @flow(on={"failure": {"run": 'echo "$WHAT"', "env": {"WHAT": WHAT}}})
        def backup():
            shell("make backup")
        """,
        language="python",
    ),
    code(
        "GR606",
        "nondeterministic call in a flow function",
        """
        An async flow is replayed, and the current time or a random number would differ each time. Use `graft.now()`,
        `graft.random()` or `graft.uuid4()`. A `def` flow runs once, at compile time, so the value becomes a constant in
        the plan, shared by every scheduled run. In either kind, you can move the call into a task, or pass a param.

        A param's default is computed once too. That is right for a run from the file, but an error in `graft deploy`
        and `graft schedule add`, which would freeze it, and a warning in an app.
        """,
        """
        from datetime import date

        from graft import flow, shell


        @flow
        def report():
            shell("make report", env={"DAY": str(date.today())})
        """,
        """
        from datetime import date

        from graft import expression, flow, fn, shell


        @flow(schedules=[{"cron": "@daily", "params": {"day": expression("schedule.date")}}])
        def report(day: date):
            shell("make report", env={"DAY": fn.str(day)})
        """,
        language="python",
    ),
    code(
        "GR607",
        "`try` around steps",
        """
        A `def` flow only declares steps, so `except` never sees their failures, and steps in a `finally` clause start
        immediately. Make the flow an `async def` and await its steps, or use `.catch()` or `finally_()`. If the `try`
        guards other code, move the steps out of it.
        """,
        """
        from graft import flow, shell


        @flow
        def build():
            try:
                shell("make")
            finally:
                shell("make clean")
        """,
        """
        from graft import finally_, flow, shell


        @flow
        def build():
            shell("make")
            with finally_():
                shell("make clean")
        """,
        language="python",
    ),
    code(
        "GR608",
        "loop-carried variable",
        """
        The body of a repeated or mapped scope runs once, at compile time, so a Python variable that it updates has its
        initial value in every iteration. Write the loop in an `async def` flow, or declare the variable in `carry` and
        assign it on the scope. Map items are independent, so combine their results after the scope.
        """,
        """
        from graft import flow, index, scope, value


        @flow
        def count():
            n = 0
            with scope("turn") as turn:
                n = value("n", n + 1)
            turn.repeat(until=index == 2, max=3)
            return n
        """,
        """
        from graft import flow, index, scope


        @flow
        def count():
            with scope("turn", carry={"n": 0}) as turn:
                turn.n += 1
            turn.repeat(until=index == 2, max=3)
            return turn.n
        """,
        language="python",
    ),
    code(
        "GR609",
        "`item` or `index` is ambiguous",
        """
        `item` and `index` belong to the scope where they are read. Graft cannot observe that read in a method, in a
        function called through its module, or in one that assigns a global. There, they mean the innermost map or
        loop where they are used, even after an assignment in an outer one. `expression("item")` works everywhere.
        """,
        """
        from graft import expression, flow, item, scope, value


        class Steps:
            def pairs(self):
                with scope("rows", for_each=[1, 2]):
                    self.row = item
                    value(self.row, for_each=[3, 4])


        @flow
        def grid():
            Steps().pairs()
        """,
        fix=("row = item", 'row = expression("item")'),
        language="python",
    ),
    code(
        "GR610",
        "decorator has no effect on a task",
        """
        A worker runs the function that `@task` decorates. A decorator above `@task` wraps only the declaration of the
        step, so its error handling or retries never apply. Put `@task` on top.
        """,
        """
        from functools import cache

        from graft import flow, task


        @cache
        @task
        def answer() -> int:
            return 42


        @flow
        def ask():
            return answer()
        """,
        fix=("@cache\n        @task", "@task\n        @cache"),
        language="python",
    ),
    code(
        "GR612",
        "sub-flow result read through a scope is a record",
        """
        A flow that returns a single value has one output, `result`. Calling the flow gives that value, but the result
        of an enclosing scope holds the record of outputs, `{"result": …}`. Select `result` in the same expression.
        """,
        """
        from graft import flow, item, scope, value


        @flow
        def double(n: int):
            return value(n * 2)


        @flow
        def doubles():
            with scope("numbers", for_each=[1, 2]) as numbers:
                double(item)
            return numbers.column("double")
        """,
        fix=('.column("double")', '.column("double").column("result")'),
        language="python",
    ),
    code(
        "GR613",
        "validators of a signal are not run on arrival",
        """
        A `def` flow checks a signal against the fields and types of `returns`, but runs no Python code for it. A
        payload that only a validator or a constraint refuses is accepted, and then fails the step that uses it. An
        async flow runs the validators, sets such a signal aside and keeps waiting. It can be a sub-flow.
        """,
        """
        from dataclasses import dataclass

        from graft import flow, signal


        @dataclass
        class Payment:
            cents: int

            def __post_init__(self):
                if self.cents <= 0:
                    raise ValueError("nothing was paid")


        @flow
        def payment():
            return signal("paid", returns=Payment)
        """,
        fix=("def payment():\n            return signal", "async def payment():\n            return await signal"),
        language="python",
    ),
    code(
        "GR614",
        "the `undo` option does not pass the result",
        """
        The option `undo=cancel` calls `cancel` without the step's result, so its parameters keep their defaults and it
        may undo nothing. The method `.undo(cancel)` passes the result. If you want the default, make the parameter
        keyword-only.
        """,
        """
        from graft import flow, task


        @task
        def book() -> str:
            return "B-17"


        @task
        def cancel(booking: str | None = None) -> None:
            print("cancelled", booking)


        @flow
        def trip():
            return book(undo=cancel)
        """,
        fix=("book(undo=cancel)", "book().undo(cancel)"),
        language="python",
    ),
    code(
        "GR615",
        "a task's option is not inherited",
        """
        An undo, a check or a hook inherits only `retry`, `timeout` and `uses` from its task, and a `once` undo also its
        effect and check. It does not inherit a computed timeout, a pool that is undeclared or too small, or the retry
        policy of a `once` task that has no `on`. A node in a flow file inherits nothing. This is a warning, unless a
        protection would be lost (GR227).
        """,
        """
        from graft import flow, shell, task


        @task(runs_on={"zone": "eu"})
        def cancel() -> None:
            print("cancelled")


        @flow
        def trip():
            shell("echo booked").undo(cancel)
        """,
        fix=(".undo(cancel)", '.undo(cancel.using(runs_on={"zone": "eu"}))'),
        language="python",
    ),
)
