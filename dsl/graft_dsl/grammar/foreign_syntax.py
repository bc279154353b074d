"""Graft equivalents of other tools' syntax. These are only suggested, never accepted."""

from __future__ import annotations

from graft.plan.actions import KINDS

SYNONYMS: dict[str, str] = {
    "depends_on": "needs",
    "depends": "needs",
    "deps": "needs",
    "dependencies": "needs",
    "after": "needs",
    "requires": "needs",
    "upstream": "needs",
    "run_after": "needs",
    "runafter": "needs",
    "trigger_rule": "join",
    "if": "when",
    "condition": "when",
    "unless": "when",
    "command": "run",
    "cmd": "run",
    "cmds": "run",
    "entrypoint": "run",
    "script": "run",
    "bash": "run",
    "sh": "run",
    "argv": "exec",
    "function": "python",
    "call": "python",
    "args": "with",
    "arguments": "with",
    "kwargs": "with",
    "inputs": "with",
    "environment": "env",
    "variables": "env",
    "vars": "env",
    "retries": "retry",
    "max_retries": "retry",
    "max_attempts": "retry",
    "retry_delay": "retry",
    "foreach": "for_each",
    "for": "for_each",
    "map": "for_each",
    "with_items": "for_each",
    "loop": "for_each",
    "parallel": "max_parallel",
    "deadline": "total_timeout",
    "timeout_seconds": "timeout",
    "timeout_minutes": "timeout",
    "execution_timeout": "timeout",
    "heartbeat_timeout": "heartbeat",
    "schedule_to_start_timeout": "queue_timeout",
    "working_directory": "cwd",
    "working_dir": "cwd",
    "workdir": "cwd",
    "dir": "cwd",
    "input": "stdin",
    "tags": "labels",
    "description": "doc",
    "desc": "doc",
    "summary": "doc",
    "help": "doc",
    "extends": "use",
    "restart": "retry",
    "mem_limit": "resources",
    "platforms": "runs_on",
    "returns_type": "returns",
    "steps": "nodes",
    "tasks": "nodes",
    "jobs": "nodes",
    "stages": "nodes",
    "delay": "sleep",
    "pool": "uses",
    "isolation": "executor",
    "requests": "resources",
    "limits": "resources",
    "pools": "resources",
    "priority_weight": "priority",
    "concurrency_group": "concurrency",
    "concurrency_policy": "concurrency",
    "max_active_runs": "concurrency",
    "rate_limit": "uses",
    "memoize": "cache",
    "on_error": "on_failure",
    "continue_on_error": "on_failure",
    "allow_failure": "on_failure",
    "ignore_error": "on_failure",
    "parameters": "params",
    "default": "defaults",
    "result": "outputs",
    "output": "outputs",
}
"""Foreign key -> Graft key. Suggested only where the Graft key is valid."""

FINALLY_HEADER = "a header such as `[finally.teardown]`"
TEARDOWN = f"for cleanup that always runs, put the node under {FINALLY_HEADER}, without this key or `needs`"
_MACHINE = 'reserve machine resources: resources = { cpu = 2, memory = "4GiB", gpu = 1 }'
_KINDS = f"use the kind as the key: {', '.join(KINDS[:-1])} or {KINDS[-1]}"
_SCHEDULE = 'add a top-level [[schedules]] table with cron = "0 6 * * *" and tz = "Europe/Amsterdam"'
_TRIGGERS = "add a top-level [[triggers]] table with `webhook`, `file` or `flow`"
_SECRET = 'declare it in `[secrets]` and pass it in: env = { TOKEN = "${ secrets.TOKEN }" }'
ADVICE: dict[str, str] = {
    "while": """loop with `repeat = { until = "CONDITION", every = "30s", max = 100 }`""",
    "schedule": _SCHEDULE,
    "cron": _SCHEDULE,
    **dict.fromkeys(("triggers", "watch"), _TRIGGERS),
    "keep_going": "set `fail_fast = false` on the flow, a group or a map",
    "always": TEARDOWN,
    "else": "add a second node with the opposite `when`",
    "switch": "add a node with `when` for each case",
    **dict.fromkeys(
        ("image", "container"),
        "on Kubernetes, set `executor_options.image`; otherwise, "
        "start the container in a command: run = 'docker run --rm IMAGE make test'",
    ),
    **{key: f"for a Slurm job, set `executor_options.{key}`" for key in ("partition", "account")},
    **dict.fromkeys(
        ("sidecars", "daemon", "background", "healthcheck", "ports", "expose"),
        "declare a server on the `run` step that uses it: `[nodes.STEP.services.NAME]`, with `run` and `ready`",
    ),
    "name": "the table header names the node: `[nodes.NAME]`; use `doc` for a description",
    "id": "the table header names the node: `[nodes.NAME]`",
    **dict.fromkeys(("cpu", "cpus", "memory", "mem", "threads", "gpu", "gpus"), _MACHINE),
    "type": _KINDS,
    "kind": _KINDS,
    **dict.fromkeys(("secret", "secrets"), _SECRET),
    "permissions": "Graft issues no token to steps; declare your own in `[secrets]`",
    "strategy": "set `matrix`, `fail_fast` and `max_parallel` directly on the node",
    "outputs": 'print JSON and set `output = "json"`; other nodes read `NODE.out.FIELD`',
    **dict.fromkeys(("dotenv", "env_file"), "pass the file to the command: `graft run FLOW --env-file .env`"),
    "sources": 'list the files in the cache key: cache = { key = ["inputs", "code", "file:src/*.c"], ttl = "1d" }',
    "generates": 'declare the files as the result: output = "files", output_path = "build/*.o"',
    **dict.fromkeys(
        ("status", "preconditions"), 'run the test in a node with `returns = "bool"`, and read its result in `when`'
    ),
    "defer": TEARDOWN,
    "task": "list the other node in `needs`, or call another file with `flow`",
    "prompt": 'add a node with `wait = "approval"` and `ask`, and list it in `needs`',
    **dict.fromkeys(("set", "shopt"), 'pass the options to the shell: shell = ["bash", "-euo", "pipefail", "-c"]'),
    **dict.fromkeys(
        ("volumes", "networks", "user", "container_name"),
        "a step is not a container; pass this as an option of `docker run` in its command",
    ),
}
"""Hints for foreign keys that have no direct equivalent."""

TOP_LEVEL_ADVICE: dict[str, str] = {
    "services": "a service belongs to the `run` step that uses it: `[nodes.STEP.services.NAME]`",
    **dict.fromkeys(("env", "environment"), "set `env` on a node, or for every `run` node under `[defaults.run]`"),
    **dict.fromkeys(("vars", "variables"), "declare them in `[params]`, each with a `default`"),
}
"""Hints for foreign keys that mean something else on a node."""

EVENT_ADVICE: dict[str, str] = {
    "schedule": _SCHEDULE,
    "workflow_dispatch": "remove it: `graft run` starts any flow, and `[params]` declares its inputs",
    **dict.fromkeys(("push", "pull_request", "release", "workflow_run"), _TRIGGERS),
}
"""Hints for the events of GitHub Actions, whose `on` starts a run. Graft's `on` reacts to one."""

RESOURCE_SYNONYMS: dict[str, str] = {
    **dict.fromkeys(("cpus", "cores", "processors", "threads"), "cpu"),
    **dict.fromkeys(("mem", "ram", "mem_mb", "mem_gb", "memory_mb", "memory_gb"), "memory"),
}
"""Foreign names for the entries of `resources`."""

VARIABLES: dict[str, str] = {
    **dict.fromkeys(("env", "environ", "vars"), "use a param or a secret to pass in external values"),
    **dict.fromkeys(("inputs", "args", "arguments", "parameters"), "`params`"),
    "matrix": "`item`",
    "always": TEARDOWN,
    **dict.fromkeys(("steps", "tasks", "jobs", "needs"), "reference a node by its name: `fetch.out`"),
}
"""Hints for foreign variable names in expressions."""

FOREIGN_TEMPLATE = (
    r"(?<!\$)\{\{\s*((?:params|inputs|vars|env|steps|tasks|needs|secrets|item|run|outputs)\b[^{}]*?)\s*\}\}"
)
"""Matches Jinja-style templates such as `{{ params.x }}`."""


def normalize_key(key: str) -> str:
    return key.lower().replace("-", "_")
