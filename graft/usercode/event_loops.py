"""Detection of the event loop that an async task needs, without running it.

The scan follows everything that a function refers to through user code: globals, closures, classes, instances and local
imports. It stops at libraries, which it classifies by the imports of the module that defines the object.

1. Any use of Trio selects Trio, the default. So does code that adapts to its loop (sniffio), or that starts an asyncio
   loop itself, unless it also calls `asyncio.to_thread`.
2. Otherwise, any use of asyncio or of a library that is named after it selects asyncio. Code that may reach Trio unseen
   (dynamic imports, `eval`) selects Trio only if nothing needs asyncio, which a lock or a queue alone does not.
3. A *portable* library, such as httpx, works on both, but its clients cannot move between loops. A task that uses one
   follows the other functions in its modules that use it.
4. Otherwise, a task that awaits something runs on asyncio if one of its libraries imports only asyncio.
"""

from __future__ import annotations

import ast
import dis
import functools
import inspect
import re
import sys
import typing
import warnings
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from importlib.util import resolve_name
from itertools import islice
from pathlib import Path
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from graft.usercode.functions import PythonFunction
from graft.usercode.importer import source_of
from graft.usercode.node_classes import NodeClass
from graft.usercode.source_tracking import pinned_source
from graft.utilities.lazy_imports import is_lazy_import, lazy_path

_LOADS: Final = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_DEREF", "LOAD_FAST", "STORE_FAST_LOAD_FAST")

MAX_ITEMS: Final = 200  # inspected per container
MAX_OBJECTS: Final = 20_000  # containers and instances inspected per function
MAX_PATH: Final = 16  # names in a dotted path, which circular imports could extend forever

_LOOPS: Final = {"asyncio": "asyncio", "_asyncio": "asyncio", "trio": "trio", "trio_asyncio": "trio"}
_NEEDS_NO_LOOP: Final = re.compile(r"is[a-z]+|\w*Error|Queue(Empty|Full)|set_event_loop\w*")
_STARTS_LOOP: Final = frozenset({"run", "Runner", "new_event_loop"})
_DYNAMIC_BUILTINS: Final = frozenset({"__import__", "eval", "exec"})
_DYNAMIC: Final = re.compile(
    r"(_frozen_)?importlib\S*:(import_module|module_from_spec|entry_points)|pkgutil:resolve_name|runpy\b.*"
)
_PRIMITIVES: Final = re.compile(r"Lock|Event|\w*(Semaphore|Queue|Mixin)")  # these need a loop only when they block
_ASYNCIO_NAME: Final = re.compile(r"(^|\.)aio|asyncio|\.async_api|^tornado\.")
_IMPORT: Final = re.compile(rb"^[ \t]*(?:import|from) (asyncio|trio|anyio|sniffio)\b", re.MULTILINE)
_ASYNC_DEF: Final = re.compile(rb"^[ \t]*(?:async def |def __await__)", re.MULTILINE)


# Static inspection of the names that code uses and that modules define. Nothing is imported or executed.


def is_user_module(name: str, file: str, package: str) -> bool:
    """Return whether a module is user code rather than a library. Everything in `package` is."""
    top = name.partition(".")[0]
    if top in sys.stdlib_module_names or top in ("graft", "graft_dsl"):
        return False
    return top == package or not ("site-packages" in file or "dist-packages" in file)


class CodeNames:
    """The names in a code object and those nested in it. Relative imports start from `package`.

    Attributes:
        outer: The global and free variables that it reads, with their attributes, such as `["asyncio", "sleep"]`.
        imported: The same for its local imports, as absolute paths.
        awaits: Whether it contains `await`, `async with` or `async for`.
    """

    def __init__(self, code: CodeType, package: str) -> None:
        self.awaits = False
        self._package = package
        self._imports: dict[str, list[str]] = defaultdict(list)
        reads = list(self._scan(code))
        self.outer = [path for path, is_global in reads if is_global or path[0] in code.co_freevars]
        self.imported = [[*origin.split("."), *path[1:]] for path, _ in reads for origin in self._imports[path[0]]]

    def _scan(self, code: CodeType) -> Iterator[tuple[list[str], bool]]:
        """Yield each name that the code loads, with its attributes, and whether it is global. Record its imports."""
        instructions = [(op.opname, op.argval) for op in dis.get_instructions(code) if op.opname != "EXTENDED_ARG"]
        # An import spans several instructions. `origin` is what the next store will bind.
        module, origin, members = "", "", None
        for index, (operation, argument) in enumerate(instructions):
            names = argument if isinstance(argument, tuple) else (argument,)  # Python 3.13 fuses instructions
            self.awaits |= operation in ("GET_AWAITABLE", "GET_ANEXT")
            if operation == "IMPORT_NAME":
                # The two constants before it are the number of leading dots and the names after `import`.
                (_, level), (_, members) = instructions[index - 2 : index]
                module = _absolute(argument, level, self._package)
                origin = module.partition(".")[0]
            elif operation == "IMPORT_FROM":
                origin = f"{module}.{argument}" if members else module
            elif origin and operation.startswith("STORE_"):
                self._imports[names[0]].append(origin)
                origin = ""
            elif isinstance(argument, CodeType):
                yield from self._scan(argument)
            if operation.startswith(_LOADS):  # Not `elif`: a fused instruction may both store and load.
                end = index + 1
                while instructions[end][0] in ("LOAD_ATTR", "LOAD_METHOD"):
                    end += 1
                attributes = [name for _, name in instructions[index + 1 : end]]
                yield from (([name], False) for name in names[:-1] if operation.startswith("LOAD_"))
                yield [names[-1], *attributes], operation in ("LOAD_GLOBAL", "LOAD_NAME")


class ModuleSource:
    """The top-level names of a source file. An unreadable or invalid file has none.

    Attributes:
        imports: The absolute paths that each name is imported from. Star imports are under `*`.
        definitions: The statements that define each of the other names.
    """

    def __init__(self, name: str, file: Path) -> None:
        self.package = name if file.stem == "__init__" else name.rpartition(".")[0]
        self.imports: dict[str, list[str]] = defaultdict(list)
        self.definitions: dict[str, list[ast.stmt]] = defaultdict(list)
        try:
            with warnings.catch_warnings(action="ignore"):
                self._collect(ast.parse(pinned_source(str(file)) or file.read_bytes()))
        except OSError, SyntaxError, ValueError:
            pass  # the import reports it

    def _collect(self, node: ast.AST) -> None:
        match node:
            case ast.Import(aliases):
                for alias in aliases:
                    top = alias.name.partition(".")[0]
                    self.imports[alias.asname or top].append(alias.name if alias.asname else top)
            case ast.ImportFrom(module, aliases, level):
                origin = _absolute(module or "", level, self.package)
                for alias in aliases:
                    self.imports[alias.asname or alias.name].append(f"{origin}.{alias.name}".removesuffix(".*"))
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                self.definitions[name].append(node)
            case ast.Assign() | ast.AnnAssign():
                for target in ast.walk(node):
                    if isinstance(target, ast.Name) and isinstance(target.ctx, ast.Store):
                        self.definitions[target.id].append(node)
            case _:
                for child in ast.iter_child_nodes(node):
                    self._collect(child)

    def names_in(self, name: str) -> CodeNames:
        """Return the names that the definitions of `name` use. Raises SyntaxError."""
        return CodeNames(compile(ast.Module(self.definitions[name], []), name, "exec"), self.package)


def _absolute(module: str, level: int, package: str) -> str:
    try:
        return resolve_name("." * level + module, package)
    except ImportError:
        return module


# Detection

_code_names = functools.lru_cache(maxsize=4096)(CodeNames)


@functools.lru_cache(maxsize=4096)
def uses_asyncio(
    function: PythonFunction, base: Path, event_loop: str, *, is_in_app: bool = False, is_wrapped: bool = False
) -> bool:
    """Return whether a task runs on asyncio rather than Trio, given its node's `event_loop`.

    The loop of an app is asyncio, unless its tasks need Trio. If a task `is_wrapped` by `around_step` or a lifespan,
    that holds even if it awaits nothing itself.
    """
    if event_loop != "auto":
        return event_loop == "asyncio"
    package = package_of(function)
    annotations = [param.annotation for param in (*function.params.values(), function.config) if param is not None]
    scan = _Scan([_definition(function), *annotations], base, package)
    if scan.loops:
        return "trio" not in scan.loops
    if not scan.awaits:
        return is_wrapped
    if is_in_app:
        return True
    loops = {"asyncio"} if scan.prefers_asyncio else set()
    for namespace in scan.namespaces.values() if scan.portable else ():
        for value in list(namespace.values()):
            if not callable(value):
                continue
            neighbour = _Scan([value], base, package, follow_tasks=False)  # a flow refers to tasks of both kinds
            if neighbour.portable & scan.portable:
                loops |= neighbour.loops or ({"asyncio"} if neighbour.prefers_asyncio and neighbour.awaits else set())
    return loops == {"asyncio"}


def package_of(function: PythonFunction) -> str:
    """Return the top-level package that defines a task."""
    return str(getattr(_definition(function), "__module__", "")).partition(".")[0]


def _definition(function: PythonFunction) -> Any:
    node = getattr(function.function, "__self__", function.function)
    return node.cls if isinstance(node, NodeClass) else function.function


class _Scan:
    """The evidence that is reachable from `roots`. It avoids `getattr` and `isinstance`, which activate proxies."""

    def __init__(self, roots: list[Any], base: Path, package: str, *, follow_tasks: bool = True) -> None:
        self.loops: set[str] = set()
        self.portable: set[str] = set()  # top-level packages
        self.prefers_asyncio = self.awaits = False
        self.namespaces: dict[int, Mapping[str, Any]] = {}  # the globals of user functions, by id
        self._base, self._package, self._follow_tasks = base, package, follow_tasks
        self._values = roots  # grows during the scan, and keeps the ids in `seen` valid
        self._paths: set[tuple[str, ...]] = set()
        self._source = functools.cache(ModuleSource)
        self._uses_primitives = False
        self._is_dynamic = False  # it runs code that the scan cannot see
        self._asyncio_names: set[str] = set()
        seen = set()
        for value in self._values:
            if id(value) not in seen:
                seen.add(id(value))
                with suppress(Exception):  # an object that cannot be inspected is no evidence
                    self._visit(value)
        if self._asyncio_names & _STARTS_LOOP and "to_thread" not in self._asyncio_names:
            self.loops.add("trio")
        if self._is_dynamic and not self.loops and not self.prefers_asyncio:
            self.loops.add("trio")
        # A lock around a module's SQLite connection works on Trio, whose thread owns the connection.
        if self._uses_primitives and not any(type(value).__module__ == "sqlite3" for value in self._values):
            self.loops.add("asyncio")

    def _visit(self, value: Any) -> None:
        kind = type(value)
        if value is sys.modules:
            self._is_dynamic = True
        elif kind is FunctionType:
            self._visit_function(value)
        elif issubclass(kind, ModuleType) or is_lazy_import(value):
            self._follow(value, ())
        elif issubclass(kind, type):
            if self._classify(value.__module__, value.__name__):
                self._values += vars(value).values()
            self._values += value.__bases__
        elif kind is MethodType:
            self._values += (value.__func__, value.__self__)
        elif kind in (staticmethod, classmethod, property):
            self._values.append(value.fget if kind is property else value.__func__)
        elif kind in (functools.partial, functools.cached_property):
            self._values += (value.func, getattr(value, "args", ()), getattr(value, "keywords", ()))
        elif kind is type(len):
            self._classify(value.__module__ or "builtins", value.__name__)
        elif kind.__module__ in ("typing", "types") and typing.get_args(value):
            self._values += typing.get_args(value)
        else:
            self._visit_instance(value, kind)

    def _visit_instance(self, value: Any, kind: type) -> None:
        self._values.append(kind)
        if callable(value):
            task = inspect.getattr_static(value, "__graft_function__", None)
            if task is None or self._follow_tasks or value is self._values[0]:
                self._values += (task, inspect.getattr_static(value, "__wrapped__", None))
        if len(self._values) > MAX_OBJECTS:
            return
        if issubclass(kind, dict):
            self._values += islice(dict.values(value), MAX_ITEMS)
        elif kind in (list, tuple, set, frozenset):
            self._values += islice(value, MAX_ITEMS)
        elif kind.__name__ == "SimpleNamespace" or self._classify(kind.__module__, kind.__name__):
            self._values.append(object.__getstate__(value))  # its `__dict__` and slots

    def _visit_function(self, function: FunctionType) -> None:
        code, namespace, cells = function.__code__, function.__globals__, {}
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # not assigned yet
                cells[name] = cell.cell_contents
        self._values.append(vars(function).get("__wrapped__"))
        if not self._classify(namespace.get("__name__", "__main__"), code.co_name, code.co_filename):
            self._values += filter(callable, cells.values())  # it may be a decorator's wrapper
            return
        self.namespaces[id(namespace)] = namespace
        self._values += (function.__defaults__, function.__kwdefaults__)
        for name, *attributes in self._enter(_code_names(code, namespace.get("__package__") or "")):
            if name == "globals":
                self._values += (value for key, value in namespace.items() if not key.startswith("__"))
            self._follow(cells.get(name, namespace.get(name)), attributes, name)

    def _enter(self, names: CodeNames) -> list[list[str]]:
        """Follow the local imports of some code, and return the other names that it reads."""
        self.awaits |= names.awaits
        if any(name in _DYNAMIC_BUILTINS for name, *_ in names.outer):
            self._is_dynamic = True
        for module, *attributes in names.imported:
            self._follow_import(module, attributes)
        return names.outer

    def _follow(self, value: Any, attributes: Sequence[str], name: str = "") -> None:
        """Visit the object that `attributes` selects from a module, or else `value` as a whole."""
        if is_lazy_import(value):
            module, *members = lazy_path(value, name)
            self._follow_import(module, [*members, *attributes])
        elif not issubclass(type(value), ModuleType):
            self._values.append(value)
        elif _loop_of(value.__name__):
            self._classify(value.__name__, attributes[-1] if attributes else "")
        elif not attributes:
            if self._classify(value.__name__):
                self._values += vars(value).values()
        elif attributes[0] in vars(value):
            self._follow(vars(value)[attributes[0]], attributes[1:], attributes[0])
        else:
            self._follow_source(value.__name__, attributes)

    def _follow_import(self, module: str, attributes: Sequence[str]) -> None:
        loaded = sys.modules.get(module)
        if _loop_of(module):
            self._classify(module, attributes[-1] if attributes else "")
        elif loaded is not None:
            self._follow(loaded, attributes)
        elif module in sys.stdlib_module_names:
            self._classify(module, attributes[-1] if attributes else "")
        else:
            self._follow_source(module, attributes)

    def _follow_source(self, module: str, attributes: Sequence[str]) -> None:
        """Follow a name that is not loaded yet. Importing it early could have side effects."""
        if (path := (module, *attributes)) in self._paths or len(path) > MAX_PATH:
            return
        self._paths.add(path)
        file, rest = source_of(f"{module}:_", self._base), attributes[1:]
        if attributes and (file is None or file.stem == "__init__"):
            self._follow_import(f"{module}.{attributes[0]}", rest)
        if file is None:
            return
        source = self._source(module, file)
        for name in attributes[:1] or list(source.definitions):
            if name in source.definitions:
                if self._classify(module, name, str(file)):
                    for outer in self._enter(source.names_in(name)):
                        self._follow_source(module, outer)
            elif name not in source.imports:
                for origin in source.imports.get("*", ()):
                    self._follow_import(origin, attributes)
            for origin in source.imports.get(name, ()):
                top, *parts = origin.split(".")
                self._follow_import(top, [*parts, *rest])

    def _classify(self, module: str, name: str = "", file: str = "") -> bool:
        """Record what the use of `module.name` implies, and return whether it is user code."""
        top = module.partition(".")[0]
        if _DYNAMIC.fullmatch(f"{module}:{name}"):
            self._is_dynamic = True
        if top == "sniffio":
            self.loops.add("trio")
        if loop := _loop_of(module):
            self._asyncio_names.update([name] if loop == "asyncio" else ())
            if loop == "asyncio" and _PRIMITIVES.fullmatch(name):
                self._uses_primitives = True
            elif loop == "trio" or not _NEEDS_NO_LOOP.fullmatch(name):
                self.loops.add(loop)
            return False
        file = file or getattr(sys.modules.get(module), "__file__", None) or ""
        if is_user_module(module, file, self._package):
            return True
        if top in sys.stdlib_module_names or top == "graft_dsl":
            return False
        imports, is_async = _read_library(file)
        if top in ("anyio", "graft") or imports & {"anyio", "sniffio"} or imports == {"asyncio", "trio"}:
            self.portable.update([top] if is_async else ())
        elif "trio" in imports:
            self.loops.add("trio")
        elif _ASYNCIO_NAME.search(module) and not name.endswith("Error"):
            self.loops.add("asyncio")
        elif is_async and imports:
            self.prefers_asyncio = True
        elif is_async:
            self.portable.add(top)
        return False


def _loop_of(module: str) -> str | None:
    return _LOOPS.get(module.partition(".")[0])


@functools.cache
def _read_library(file: str) -> tuple[frozenset[str], bool]:
    """Return the async frameworks that a source file imports, and whether it defines anything awaitable."""
    source = b""
    if file.endswith(".py"):
        with suppress(OSError):
            source = Path(file).read_bytes()
    return frozenset(name.decode() for name in _IMPORT.findall(source)), _ASYNC_DEF.search(source) is not None
