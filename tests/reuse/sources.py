"""The files of a generated flow.

Every step first calls the program `probe`, which logs the call and injects faults. It is found through PATH and lives
outside the project, so that none of its files becomes an input of the step.
"""

from __future__ import annotations

import json
from pathlib import Path

from tests.reuse.flows import BY_PRODUCTS, ITEMS, VARIABLE, Cleanup, Flow, Link, Sharing, Step, Task

EFFECT_KEYS = {
    "ordinary": {},
    "cached": {"cache": "1d"},
    "pure": {"effect": "pure"},
    # The check reports that there was no effect, so that an interrupted step needs no operator.
    "once": {"effect": "once", "check": {"run": "false"}, "check_delay": "0s"},
    "undo": {},
}
STATE = "join(sorted(state.notes), '+')"
# Each script prints the file whose stem and suffix are its arguments. These are their interpreters and their texts.
OPENERS = {
    "sh": ("sh", 'cat "$1.$2"'),
    "py": ("python3 -S", "import sys; print(open('.'.join(sys.argv[1:])).read(), end='')"),
    "pl": ("perl", "open(my $file, '<', join('.', @ARGV)) or die; print <$file>;"),
    "awk": ("awk -f", 'BEGIN { if ((getline line < (ARGV[1] "." ARGV[2])) < 0) exit 1; print line }'),
}
# This calls io_uring_setup with arguments that the tracer cannot vouch for. It fails, so the trace lacks nothing.
BLIND_TRACER = "perl -e 'syscall(425, 0, 0)'"
EMPTYING = {"tree": "rm -rf {0}", "pattern": "rm -rf {0}/*", "find": "mkdir -p {0}; find {0} -type f -delete"}
GATES = {"approval": {"wait": "approval", "ask": "Continue?"}, "overlap": {"run": "probe run gate"}}


def render_project(flow: Flow, directory: Path) -> dict[str, str]:
    """Return the first version of the files of a project in the absolute `directory`, by their relative paths."""
    files = {"flow.toml": _render_flow(flow)}
    for step in flow.steps:
        if step.definition_file not in files:
            files[step.definition_file] = _render_subflow(flow, step.scope)
        if step.language == "script":
            files[step.code_file] = f'CODE="A"\nset -euo pipefail\n{_render_command(step)}'
        if step.language == "python":
            files[step.code_file] = _render_module(step)
        if step.opener:
            files[f"open.{step.opener}"] = OPENERS[step.opener][1] + "\n"
    if flow.theme == "cleanup step":
        files["tidy.sh"] = 'for stem in "$@"; do rm -f "$stem.txt"; done\n'
    if flow.theme == "variable":
        files["settings.sh"] = f'echo "${{{VARIABLE}-unset}}"\n'
        files["settings.name"] = "settings.sh\n"  # The key would cover the variable of a script that is named.
        files["settings.cfg"] = VARIABLE + "\n"
    if flow.theme in BY_PRODUCTS:
        files["shared.name"] = BY_PRODUCTS[flow.theme] + "\n"
    for task in flow.tasks:
        if task.source_file:
            files[f"{task.source_path}/1" if task.step.source_directory else task.source_path] = "A\n"
    return {name: text.replace("../outside", str(directory.parent / "outside")) for name, text in files.items()}


def _render_flow(flow: Flow) -> str:
    tables = [] if flow.fail_fast else ["fail_fast = false\n"]
    if flow.theme == "overlap":
        tables.append("take_turns = false\n")
    tables.append(_table("params.mode", {"type": "string"}))
    outputs = {step.name: _template(_result(step, scope="")) for step in flow.steps}
    if flow.updaters:
        tables.append(_table("state.notes", {"type": "list[string]", "reduce": "append"}))
        outputs["notes"] = _template(STATE)
    for node in flow.nodes:
        steps = flow.steps_of(node)
        links = flow.outer_links(node)
        keys = _dependency_keys(links, scope="")
        if flow.has_gate and node == flow.nodes[-1]:
            tables.append(_table("nodes.gate", {"needs": flow.nodes[:-1]} | GATES[flow.theme]))
            keys["needs"] = [*keys.get("needs", []), "gate"]
        if node.startswith("subflow"):
            params = {link.source.name: _template(_text(link, scope="")) for link in links if link.kind == "result"}
            keys |= {"flow": f"{node}.toml", "with": {"mode": _template("params.mode")} | params}
            tables.append(_table(f"nodes.{node}", keys))
        elif node.startswith("group"):
            tables.append(_table(f"nodes.{node}", keys))
            tables += [_render_inner_step(f"nodes.{node}.nodes", step) for step in steps]
        else:
            tables.append(_table(f"nodes.{node}", keys | _step_keys(steps[0])))
    if flow.cleanup:
        tables.append(_table("finally.tidy", {"run": f"probe run tidy; {_render_cleanup(flow.cleanup)}"}))
    return "\n".join([*tables, _table("outputs", outputs)])


def _render_subflow(flow: Flow, node: str) -> str:
    steps = flow.steps_of(node)
    params = {"mode", *(link.source.name for link in flow.outer_links(node) if link.kind == "result")}
    tables = [_table(f"params.{name}", {"type": "string"}) for name in sorted(params)]
    tables += [_render_inner_step("nodes", step) for step in steps]
    tables.append(_table("outputs", {step.name: _template(f"{step.name}.out") for step in steps}))
    return "\n".join(tables)


def _render_inner_step(prefix: str, step: Step) -> str:
    links = [link for link in step.links if link.source.scope == step.scope]
    return _table(f"{prefix}.{step.name}", _dependency_keys(links, step.scope) | _step_keys(step))


def _dependency_keys(links: list[Link], scope: str) -> dict:
    keys = {}
    sources = [link.source for link in links if link.kind in ("named", "order")]
    if sources:
        keys["needs"] = sorted({source.name if scope else source.node for source in sources})
    if any(link.source.condition for link in links):
        keys["join"] = "all_done"
    return keys


def _step_keys(step: Step) -> dict:
    keys = dict(EFFECT_KEYS[step.effect])
    item = _template("item") if step.is_map else ""
    arguments = _arguments(step, item)
    if step.language == "python":
        keys |= {"python": f"code{step.number}:compute", "with": arguments}
    else:
        keys["run"] = f"bash {step.code_file}" if step.code_file else _render_command(step)
        keys["env"] = {name.upper(): value for name, value in arguments.items()}
    if step.is_map:
        keys |= {"for_each": list(ITEMS), "each_key": item}
    if step.declares_output:
        keys["output"] = "files" if step.output == "directory" else "file"
        keys["output_path"] = Task(step, item).output_file
    if step.effect == "undo":
        keys["undo"] = {"run": 'probe undo "$LABEL"', "env": {"LABEL": step.name + item}}
    if step.condition:
        tests_result = step.condition == "result"
        keys["when"] = f"'B' not in {_text(step.links[0], scope='')}" if tests_result else "params.mode == 'x'"
    return keys


def _arguments(step: Step, item: str) -> dict:
    """Return a function's arguments or a command's variables. Only a function gets the names of its files here."""
    is_python = step.language == "python"
    arguments = {"version": f"{step.name}.v1", "part": item}
    if is_python and step.source:
        arguments["source"] = _argument(step, Task(step, item).source_path)
    if is_python and step.output:
        arguments["out"] = f"out{step.number}{item}.txt"
    if step.reads_param:
        arguments["mode"] = _template("params.mode")
    if step.reads_state:
        arguments["notes"] = _template(STATE)
    for link in step.links:
        result = _result(link.source, step.scope)
        expressions = {
            "result": _text(link, step.scope),
            "stored": result,
            "path": f"{result}.path",
            "listed": f"json({result})",
        }
        if link.kind in expressions:
            arguments[link.source.name] = _template(expressions[link.kind])
        elif link.kind == "named" and is_python:
            arguments[link.source.name] = [_argument(step, task.output_file) for task in link.source.tasks]
    return arguments


def _argument(step: Step, file: str) -> str:
    """Return the name of a function's file, in a disguise that the function removes if it must not be named."""
    return file.replace(".", "@") if step.opener else file


def _result(source: Step, scope: str) -> str:
    """Return the expression for the result of `source`, as it is written inside `scope`."""
    if source.scope in ("", scope):
        return f"default({source.name}.out, 'none')" if source.condition else f"{source.name}.out"
    return f"{source.scope}.out.{source.name}"


def _text(link: Link, scope: str) -> str:
    if scope.startswith("subflow") and link.source.scope != scope:
        return f"params.{link.source.name}"
    result = _result(link.source, scope)
    return f"join({result}, '+')" if link.source.is_map else result


def _render_command(step: Step) -> str:
    part = "$PART" if step.is_map else ""
    lines = [f'probe run "{step.name}{part}"']
    if step.blinds_tracer:
        lines.append(BLIND_TRACER)
    inputs = ["$CODE"] if step.code_file else []
    if step.source:
        lines.append(f"source=$({_render_printing(step, [Task(step, part).source_path])})")
        inputs.append("$source")
    if step.reads_param:
        inputs.append("$MODE")
    for link in step.links:
        if link.kind == "result":
            inputs.append(f"${link.source.name.upper()}")
        elif link.kind != "order":
            lines += _render_reading(step, link)
            inputs.append(f"${link.source.name}")
    if step.reads_state:
        inputs.append("$NOTES")
    if step.reads_variable:
        lines.append('setting=$(sh "$(cat settings.name)")')
        inputs.append("$setting")
    if step.sharing and step.sharing.reads:
        lines.append(f"shared=$(cat {_shared_word(step.sharing)} | paste -sd+)")
        inputs.append("$shared")
    if step.sharing and step.sharing.packs:
        lines.append(f'packed=$(cat "$(dirname {_shared_word(step.sharing)})"/* | paste -sd+)')
        inputs.append("$packed")
    lines.append(f'value="$VERSION{part}({",".join(inputs)})"')
    if step.sharing:
        lines += _render_sharing(step.name, step.sharing)
    output = Task(step, part).output_file
    if step.output == "directory":
        lines += [f"rm -rf {output}", f"mkdir {output}", f'echo "$value" > {output}/1']
        lines.append(f'test "$value" = "$(echo "$value" | tr -d By)" || echo more > {output}/2')
    elif step.output:
        lines.append(f'echo "$value" > "{output}"')
    if step.cleanup:
        lines.append(_render_cleanup(step.cleanup))
    if step.updates_state:
        lines.append("""printf '{"notes": "%s"}' "$value" > "$GRAFT_STATE\"""")
    lines.append('echo "$value"')
    return "\n".join(lines) + "\n"


def _shared_word(sharing: Sharing) -> str:
    return sharing.file if sharing.is_named else '"$(cat shared.name)"'


def _render_sharing(name: str, sharing: Sharing) -> list[str]:
    word = _shared_word(sharing)
    directory = f'"$(dirname {word})"'
    lines = []
    if sharing.empties:
        lines.append(EMPTYING[sharing.empties].format(directory))
    if sharing.adds_asset:
        lines.append(f'echo asset > {directory}/"{name}.$source"')
    if sharing.write:
        lines += [f"mkdir -p {directory}", f'echo "$value" {sharing.write} {word}']
    if sharing.removes:
        lines.append(f"rm -r {directory}")
    return lines


def _render_printing(step: Step, files: list[str]) -> str:
    """Return a pipeline that prints the lines of some files, or of one directory, joined by `+`."""
    if files[0].endswith(".d"):
        by_name = f'grep -R . "{files[0]}" | sort | cut -d: -f2'
        command = by_name if step.number % 3 else f'cat "{files[0]}"/*'
    elif step.opener:
        script = f"{OPENERS[step.opener][0]} open.{step.opener}"
        command = "(" + " && ".join(f"{script} {file.replace('.', ' ')}" for file in files) + ")"
    else:
        command = "cat " + " ".join(f'"{file}"' for file in files)
    return f" {command} | tr -d ' ' | paste -sd+"


def _render_cleanup(cleanup: Cleanup) -> str:
    names = " ".join(cleanup.files)
    commands = {
        "name": f"rm -f {names}",
        "pattern": f"rm -f out{cleanup.source.number}*.txt",
        "script": f"sh tidy.sh {names.replace('.txt', '')}",
    }
    return commands[cleanup.style]


def _render_reading(step: Step, link: Link) -> list[str]:
    variable = f'"${link.source.name.upper()}"'
    names = " ".join(task.output_file for task in link.source.tasks)
    stored_list = f"""echo {variable} | tr , '\\n' | cut -d'"' -f2 | xargs cat | paste -sd+"""
    commands = {
        "stored": stored_list if _is_list(link.source) else f"cat {variable}",
        "path": f"cat {variable}",
        "named": _render_printing(step, names.split()),
        "listed": f"""echo {variable} | tr , '\\n' | grep path | cut -d'"' -f4 | xargs cat | paste -sd+""",
    }
    # The rewrite only pads the line, so that the step may run twice.
    cleanups = {"": [], "rm": [f"rm {names}"], "sed": [f"sed -i 's/ *$/ /' {names}"]}
    return [f"{link.source.name}=$({commands[link.kind]})", *cleanups[link.cleanup]]


def _is_list(step: Step) -> bool:
    return step.is_map or step.output == "directory"


def _render_module(step: Step) -> str:
    inputs = ["CODE"]
    if step.source:
        inputs.append("read([source])")
    if step.reads_param:
        inputs.append("mode")
    for link in step.links:
        name = link.source.name
        if link.kind == "result":
            inputs.append(name)
        elif link.kind != "order":
            is_list = link.kind == "named" or _is_list(link.source)
            inputs.append(f"read({name})" if is_list else f"read([{name}])")
    if step.reads_state:
        inputs.append("notes")
    if step.reads_variable:
        inputs.append("os.environ.get(read(['settings.cfg']), 'unset')")
    if step.sharing and step.sharing.reads:
        inputs.append("'+'.join(shared.read_text().split())")
    if step.sharing and step.sharing.packs:
        inputs.append("'+'.join(''.join(map(Path.read_text, sorted(shared.parent.iterdir()))).split())")
    lines = [
        'CODE="A"',
        "import os, shutil, subprocess",
        "from pathlib import Path",
        "from graft import NodeResult",
        "def read(files):",
        "    paths = [Path(str(file).replace('@', '.')) for file in files]",
        "    if paths[0].suffix == '.d':",
        "        paths = sorted(paths[0].iterdir())",
        "    return '+'.join(path.read_text().strip() for path in paths)",
        f"def compute({', '.join(_arguments(step, ''))}):",
        # Graft does not notice a program that native code starts, so that function has no gap.
        f"    subprocess.run(['probe', 'run', '{step.name}' + part], check=True)"
        if step.blinds_tracer
        else f"    assert not __import__('ctypes').CDLL(None).system(b'probe run {step.name}' + part.encode())",
    ]
    if step.sharing:
        lines.append("    shared = Path(read(['shared.name']))")
    lines.append(f"    value = version + part + '(' + ','.join([{', '.join(inputs)}]) + ')'")
    if step.sharing and step.sharing.empties == "tree":
        lines.append("    shutil.rmtree(shared.parent, ignore_errors=True)")
    elif step.sharing and step.sharing.empties:
        lines.append("    for file in list(shared.parent.glob('*')): file.unlink()")
    if step.sharing and step.sharing.adds_asset:
        lines.append(f"    shared.with_name('{step.name}.' + read([source])).write_text('asset\\n')")
    if step.sharing and step.sharing.write:
        mode = {">": "w", ">>": "a"}[step.sharing.write]
        lines.append("    shared.parent.mkdir(exist_ok=True)")
        lines.append(f"    with shared.open('{mode}') as file: print(value, file=file)")
    if step.sharing and step.sharing.removes:
        lines.append("    shutil.rmtree(shared.parent)")
    if step.output:
        lines.append("    Path(out).write_text(value + '\\n')")
    lines.append("    return NodeResult(value, state={'notes': value})" if step.updates_state else "    return value")
    return "\n".join(lines) + "\n"


def _template(expression: str) -> str:
    return f"${{ {expression} }}"


def _table(name: str, keys: dict) -> str:
    return f"[{name}]\n" + "".join(f"{key} = {_toml(value)}\n" for key, value in keys.items())


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {_toml(item)}" for key, item in value.items()) + " }"
    if isinstance(value, str) and "\n" in value:
        return f"'''\n{value}'''"
    return json.dumps(value)
