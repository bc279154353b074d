"""Which of the caller's objects a worker can import, and what their code refers to."""

from __future__ import annotations

import dis
import os
import sys
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from types import CodeType
from typing import Any

from graft.usercode.source_tracking import is_project_code


def project_file(module: str) -> str | None:
    """Return the file of a loaded module, unless it belongs to Graft or is installed."""
    file = getattr(sys.modules.get(module), "__file__", None)
    return file if isinstance(file, str) and not _is_library(module, file) else None


def _is_library(module: str, file: str) -> bool:
    return module.partition(".")[0] in ("graft", "graft_dsl") or not is_project_code(file)


def is_importable_module(name: str) -> bool:
    """Return whether another process can import a module without rerunning the caller's program."""
    module = sys.modules.get(name)
    if module is None or name in ("__main__", "__mp_main__"):
        return False
    spec = getattr(module, "__spec__", None)
    if spec and type(spec.loader).__name__ == "AssertionRewritingHook" and not _is_library(name, spec.origin):
        return False  # a pytest module
    if project_file(name) is None:
        return spec is not None or "." in name  # extension modules create submodules without a spec
    if spec is None or getattr(spec, "_initializing", False):  # its top level is what runs the flow
        return False
    return _is_on_path(name.partition(".")[0], tuple(sys.path))


@lru_cache(maxsize=256)
def _is_on_path(package: str, _path: tuple[str, ...]) -> bool:
    return any(finder.find_spec(package, None) for finder in sys.meta_path if hasattr(finder, "find_spec"))


def is_importable(value: Any) -> bool:
    """Return whether importing a function or class by its name gives this object, or the task that wraps it."""
    return is_named(value) and is_importable_module(value.__module__)


def is_current(cls: type) -> bool:
    """Return whether a class has not been redefined, as far as that is known."""
    return "<locals>" in cls.__qualname__ or is_named(cls)


def is_named(value: Any) -> bool:
    named: Any = sys.modules.get(getattr(value, "__module__", None) or "")
    for part in value.__qualname__.split("."):
        named = getattr(named, part, None)
    return named is value or getattr(named, "__graft_function__", None) is value


def import_root(file: str, package: str | None) -> Path:
    """Return the directory from which the module in `file` is imported."""
    directory = Path(os.path.abspath(file)).parent
    for name in reversed(package.split(".")) if package else ():
        if directory.name == name:
            directory = directory.parent
    return directory.resolve()


def extra_root(module: str, base: Path) -> str | None:
    """Return the directory, relative to `base`, that has to be on `sys.path` for a loaded module to be found."""
    if (file := project_file(module)) is None:
        return None
    root = import_root(file, sys.modules[module].__package__)
    return None if root == base else os.path.relpath(root, base)


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield `code` and that of the functions, classes and comprehensions in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


def strings_in(code: CodeType) -> list[str]:
    return [constant for part in nested_code(code) for constant in part.co_consts if isinstance(constant, str)]


def names_in(code: CodeType) -> set[str]:
    """Return the names of the globals and attributes that `code` uses."""
    return {name for part in nested_code(code) for name in part.co_names}


def globals_in(code: CodeType) -> set[str]:
    """Return the names of the globals that `code` reads, assigns or deletes."""
    instructions = (item for part in nested_code(code) for item in dis.get_instructions(part))
    return {item.argval for item in instructions if item.opname in ("LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL")}


@lru_cache(maxsize=1024)
def imports_in(code: CodeType, package: str) -> frozenset[str]:
    """Return the modules that `code` may import when it runs. `*` stands for a computed name."""
    modules: set[str] = set()
    for part in nested_code(code):
        instructions = [item for item in dis.get_instructions(part) if item.opname != "EXTENDED_ARG"]
        for level, names, instruction in zip(instructions, instructions[1:], instructions[2:], strict=False):
            if instruction.opname == "IMPORT_NAME":
                parent = package.rsplit(".", level.argval - 1)[0] if level.argval else ""
                module = f"{parent}.{instruction.argval}".strip(".")
                modules |= {module, *(f"{module}.{name}" for name in names.argval or ())}
    if names_in(code) & {"import_module", "__import__"}:
        prefixes = (text for text in strings_in(code) if text.replace(".", "").isidentifier())
        modules |= {"*", *(text[: text.rfind(".") + 1] + "*" for text in prefixes)}
    return frozenset(modules)
