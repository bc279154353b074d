"""Print the public surface of the installed Graft, one fact per line.

The first argument is its checkout, and any further ones are the command line that runs `graft`. `freeze.py` runs this
with the code of a release, and saves the output as `surface/RELEASE.txt`.
"""

import inspect
import json
import re
import subprocess
import sys
import tempfile
from functools import cache
from importlib import import_module
from pathlib import Path

import click

MODULES = """
    graft graft.client graft.config graft.discovery graft.errors graft.security.tls graft.testing graft_dsl
"""
FLOW = """
graft = 1
name = "surface"
params.code = { type = "int", default = 0 }
nodes.items = { for_each = [1, 2], run = "echo hello" }
nodes.last = { needs = ["items"], run = 'exit "$CODE"', env = { CODE = "${ params.code }" } }
nodes.unreached = { when = "params.code < 0", run = "true" }  # a coverage gap
outputs.result = "${ items.out }"
sim.mock.items.fails = { "exit.1" = 0.9 }
"""
JSON_COMMANDS = """
    run flow.toml --id good; run flow.toml --id bad --code 1; retry bad; runs; show good; show bad; show bad/last;
    events bad; logs good; check flow.toml; check broken.toml; doctor; explain bad; diff flow.toml waiting.toml;
    sim flow.toml --seeds 2; run waiting.toml --id waiting; inbox; artifacts waiting; cache ls;
    config show
"""
WAITING_FLOW = """
graft = 1
nodes.report = { run = "echo hello > report.txt", artifacts = ["report.txt"] }
nodes.cached = { run = "echo hello", cache = "1d" }
nodes.gate = { needs = ["report", "cached"], wait = "approval", ask = "Ship?" }
"""


def is_ours(value):
    return str(getattr(value, "__module__", "")).startswith("graft")


def signature_facts(path, function):
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return
    if inspect.iscoroutinefunction(function):
        yield f"python {path} is async"
    for position, parameter in enumerate(p for p in parameters if p.name != "self"):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"python {path} is {parameter.kind.description}"
            continue
        yield f"python {path} takes {parameter.name}"
        if parameter.kind is not parameter.KEYWORD_ONLY:
            yield f"python {path} takes {parameter.name} at {position}"
        if parameter.default is parameter.empty:
            yield f"python {path} requires {parameter.name}"


@cache
def resolve(module, name):
    """Return what a name means in a module's annotations, even if it is imported only for type checkers."""
    if hasattr(module, name):
        return getattr(module, name)
    found = re.search(rf"^    from (graft\S*) import .*\b{name}\b", inspect.getsource(module), re.MULTILINE)
    return found and getattr(import_module(found[1]), name, None)


def member_facts(path, cls, depth):
    """Describe a class's members and, `depth` levels down, those of the objects that they return."""
    for name in dir(cls):
        owner = next((base for base in cls.__mro__ if name in vars(base)), None)
        if name.startswith("_") or not is_ours(owner):
            continue
        yield f"python {path}.{name}"
        member = getattr(cls, name)
        if inspect.isroutine(member):
            yield from signature_facts(f"{path}.{name}", member)
        annotations = getattr(getattr(member, "fget", member), "__annotations__", {})
        annotation = annotations.get("return") or inspect.get_annotations(owner).get(name, "")
        for word in re.findall(r"\w+", str(annotation)) if depth else ():
            result = resolve(sys.modules[owner.__module__], word)
            if inspect.isclass(result) and is_ours(result) and result is not cls:
                yield from member_facts(f"{path}.{name}", result, depth - 1)


def python_facts(checkout):
    for module_name in MODULES.split():
        try:
            module = import_module(module_name)
        except ModuleNotFoundError:
            continue
        for name in {*dir(module), *getattr(module, "__all__", ())}:
            value, path = getattr(module, name), f"{module_name}.{name}"
            is_defined = is_ours(value) and (hasattr(module, "__path__") or value.__module__ == module_name)
            if name.startswith("_") or not (is_defined or name in getattr(module, "__all__", ())):
                continue
            yield f"python {path}"
            if inspect.isfunction(value) or inspect.isclass(value):
                yield from signature_facts(path, value)
            if inspect.isclass(value):
                yield from member_facts(path, value, depth=2 * (path == "graft.Client"))
                if path == "graft.Cluster":  # instance attributes
                    home = sys.modules[value.__module__]
                    for attribute, kind in re.findall(r"self\.([a-z]\w*): (\w+)", inspect.getsource(value)):
                        yield from member_facts(f"{path}.{attribute}", getattr(home, kind), depth=1)
                if issubclass(value, Exception):
                    yield from (f"python {path} extends {base.__name__}" for base in value.__mro__[1:-3])


def command_facts(path, command):
    yield f"cli {path}"
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            for flag in (*parameter.opts, *parameter.secondary_opts):
                yield f"cli {path} {flag}" + ("" if parameter.is_flag or parameter.count else " VALUE")
                yield from (f"cli {path} {flag} {choice}" for choice in getattr(parameter.type, "choices", ()))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from command_facts(f"{path} {name}", command.get_command(context, name))


def cli_facts(checkout):
    return command_facts("graft", import_module("graft.cli.app").cli)


def setting_facts(checkout):
    return (f"setting {'.'.join(leaf.path)}" for leaf in import_module("graft.config").LEAVES.values())


def reference_facts(checkout):
    """Read metrics and environment variables from the reference, which other tests compare with the code."""
    pages = {page.stem: page.read_text() for page in (checkout / "docs" / "reference").glob("*.md")}
    for name, kind, labels in re.findall(r"^\| `(\w+)` \| (\w+) \|(.*?)\|", pages.get("metrics", ""), re.MULTILINE):
        yield f"metric {name} {kind}"
        yield from (f"metric {name} label {label}" for label in re.findall(r"\w+", labels))
    yield from (f"variable {name}" for name in re.findall(r"`(GRAFT_[A-Z_]+)`", pages["environment"]))


def protobuf_facts(checkout):
    main = import_module("graft.transport.proto.graft_pb2").DESCRIPTOR
    for service in main.services_by_name.values():
        for method in service.methods:
            yield f"rpc {method.full_name}"
            yield f"protobuf {method.full_name} streams {method.client_streaming} {method.server_streaming}"
    for file in (file for file in (main, *main.dependencies) if file.package == main.package):
        for message in file.message_types_by_name.values():
            for field in message.fields:
                yield f"protobuf {field.full_name} = {field.number} type {field.type}{'[]' * field.is_repeated}"


def key_paths(value, path=""):
    if isinstance(value, list):
        for item in value:
            yield from key_paths(item, f"{path}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            yield f"{path}.{key}"
            yield from key_paths(item, f"{path}.{key}")


def json_facts(graft):
    with tempfile.TemporaryDirectory() as directory:
        for name, text in {"flow": FLOW, "waiting": WAITING_FLOW, "broken": "graft = 1\nnodes.a.rnu = 1\n"}.items():
            Path(directory, f"{name}.toml").write_text(text)
        for command in map(str.strip, JSON_COMMANDS.split(";")):
            argv = [*graft, *command.split(), "--json"]
            output = subprocess.run(argv, cwd=directory, capture_output=True, text=True, input="").stdout
            while output := output.strip():
                document, end = json.JSONDecoder().raw_decode(output)
                yield from (f"json {command}: {path}" for path in key_paths(document))
                output = output[end:]


def collect(checkout, graft):
    sources = (python_facts, cli_facts, setting_facts, reference_facts, protobuf_facts)
    return {fact for source in sources for fact in source(checkout)} | set(json_facts(graft))


if __name__ == "__main__":
    print(*sorted(collect(Path(sys.argv[1]), sys.argv[2:] or [sys.executable, "-m", "graft"])), sep="\n")
