"""Pickling of a task with everything that it references, and the digest that identifies the result.

This extends cloudpickle's private reducers. Its public interface can neither select modules without changing global
state, nor produce the same bytes in two processes. The tests cover each extension.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import io
import linecache
import os
import re
import sys
import typing
from annotationlib import ForwardRef
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import CodeType, FunctionType, MemberDescriptorType, ModuleType, SimpleNamespace
from typing import Any, Final

import msgspec
from cloudpickle import cloudpickle  # type: ignore[import-untyped]

from graft.errors import UsageError
from graft.usercode.by_value import origins
from graft.usercode.by_value.files import DIRECTORY, Header, target_of, write_task
from graft.usercode.by_value.loading import restore_code, restore_decorated, restore_lazy_import, restore_lru_cache
from graft.utilities.lazy_imports import global_value, is_lazy_import, lazy_path
from graft.utilities.type_hints import evaluate_deferred, expand_aliases, own_hints
from graft.values.defaults import fields_of
from graft.values.registry import registered

_LRU_CACHE: Final = type(functools.cache(len))
_STRUCT_FIELD: Final = type(msgspec.field())
_QUERY_VARIABLE: Final = re.compile(r"@(\w+)")  # in pandas' `query` and `eval`
_SQL_TABLE: Final = re.compile(r"\b(?:from|join)\s+(\w+)", re.IGNORECASE)  # DuckDB and Polars find frames by name
_EVALUATING: Final = frozenset({"globals", "eval"})
_INCIDENTAL: Final = frozenset(
    {"__firstlineno__", "__slotnames__", "__signature__"}
    | {f"__pydantic_{name}__" for name in ("core_schema", "validator", "serializer", "setattr_handlers")}
)
"""Class attributes that follow from the others, and hold positions, addresses or caches."""


def store_task(task: Any, base: Path) -> str:
    """Write a task to the flow's directory `base`, and return its target. Raises UsageError."""
    name, buffer, digest = task.__name__.strip("<>"), io.BytesIO(), hashlib.sha256()
    pickler = TaskPickler(buffer)
    try:
        pickler.dump_task(task)
        _CanonicalPickler(SimpleNamespace(write=lambda data: digest.update(_raw(data)))).dump_task(task)
    except UsageError:
        raise
    except Exception as error:  # `__reduce__` methods raise anything
        raise _unpicklable(name, pickler, error) from None
    modules, data = sorted(filter(None, pickler.modules)), buffer.getvalue()
    roots = sorted({root for module in modules if (root := origins.extra_root(module, base))})
    python = sys.implementation.cache_tag
    digest.update(repr((python, roots)).encode())
    target = target_of(digest.hexdigest(), _identifier(name))
    header = Header(python, modules, roots, sorted(pickler.variables), hashlib.sha256(data).hexdigest())
    try:
        write_task(target, base, header, data)
    except OSError as error:
        hint = "make the directory writable, or move the task to a module"
        raise UsageError(f"cannot store the task `{name}` in {base / DIRECTORY}: {error.strerror}", hint=hint) from None
    return target


def _identifier(name: str) -> str:
    return re.sub(r"\W|^(?=[^A-Za-z_])", "_", name)


def _raw(data: Any) -> Any:
    """Flatten a `PickleBuffer`, which may be in Fortran order."""
    return data.raw() if hasattr(data, "raw") else data


class TaskPickler(cloudpickle.Pickler):  # type: ignore[misc]
    """A pickler that copies whatever a worker cannot import, and records what the result depends on."""

    def __init__(self, file: Any) -> None:
        super().__init__(file)
        self.modules: set[str] = set()
        self.variables: set[str] = set()
        self.captured: list[tuple[str, Mapping[str, Any]]] = []  # the variables of each copied function and class
        self._sources: dict[str, str] = {}
        self._classes: list[type] = []
        self._callables: dict[int, Any] | None = (
            None  # for an async flow: what it may call, by the `id` of the function
        )

    def dump_task(self, task: Any) -> None:
        """Write a series of pickles that starts with the task, and ends with its classes and codecs.

        Subclasses and codecs are included although the task does not reference them, since its values may need them.
        """
        self._callables = {} if getattr(task, "is_async", False) else None
        self.dump(task)
        codecs = {cls: codec for cls, codec in list(registered.items()) if origins.is_importable(cls)}
        self.dump(list(codecs.values()))
        for cls in self._classes:  # grows while iterating
            codecs |= {cls: registered[cls]} if cls in registered else {}
            self.dump((codecs.get(cls), list(filter(origins.is_current, type.__subclasses__(cls)))))
        self.dump({"classes": list(self._classes), "codecs": codecs} | self._name_callables(task))

    def _name_callables(self, task: Any) -> dict[str, Any]:
        """Name the functions of an async flow, so that each is a target in the same file."""
        if self._callables is None:
            return {}
        named: dict[str, Any] = {}
        for value in dict.fromkeys((task, *self._callables.values())):
            name = _identifier(value.__name__.strip("<>"))
            named[name if name not in named else f"{name}_{len(named)}"] = value
        return {"callables": named}

    def reducer_override(self, value: Any) -> Any:
        if issubclass(type(value), type | FunctionType):
            return self._definition(value)
        if isinstance(value, CodeType):
            return self._code(value)
        if isinstance(value, ModuleType):
            if not origins.is_importable_module(value.__name__):
                raise TypeError(f"workers cannot import the module {value.__name__}")
            self.modules.add(value.__name__)
        elif hasattr(type(value), "with_options") and (app := getattr(value, "__dict__", {}).get("app")):
            if name := self._by_name(value):
                return name
            raise UsageError(
                f"the flow `{value.__name__}` belongs to the app {app.name}, so it cannot be copied to another process",
                hint="declare its caller on the same app, or pass its name to `graft.arun` in an async flow",
            )
        elif self._callables is not None and hasattr(type(value), "with_options"):
            if name := self._by_name(value):
                return name
            self._callables[id(value.function)] = value
            return restore_decorated, (type(value), value.function, value.options())
        elif type(value).__module__.startswith("graft_dsl.") and "__graft_function__" in getattr(value, "__dict__", ()):
            return self._by_name(value) or (type(value), (value.__graft_function__, {}))  # the plan has its options
        elif isinstance(value, _LRU_CACHE):
            return self._by_name(value) or (restore_lru_cache, (value.__wrapped__, value.cache_parameters()))
        elif isinstance(value, typing.NewType):
            return self._by_name(value) or (typing.NewType, (value.__name__, value.__supertype__))
        return _reduce_special(value)

    def _by_name(self, value: Any) -> str | None:
        if not origins.is_importable(value):
            return None
        self.modules.add(value.__module__)
        return str(value.__qualname__)

    def _definition(self, value: Any) -> Any:
        module = value.__module__ or ""
        if origins.is_importable_module(module):
            self.modules.add(module)
            if cloudpickle._should_pickle_by_reference(value) or (isinstance(value, type) and module == "builtins"):
                return super().reducer_override(value)
        if self._callables is not None and isinstance(value, FunctionType):
            self._callables.setdefault(id(value), value)
        return self._class(value) if isinstance(value, type) else self._function(value)

    def _function(self, function: FunctionType) -> Any:
        _perform_lazy_imports(function)
        reduced = self._dynamic_function_reduce(_without_annotations(function))
        reduced[1][1].pop("__file__", None)  # it is among the variables if the code uses it
        slots, code, namespace = reduced[2][1], function.__code__, function.__globals__
        # The placeholder for an empty cell can become an annotation, and so part of the digest. It has no public name.
        closure = dict(
            zip(code.co_freevars, map(cloudpickle._get_cell_contents, function.__closure__ or ()), strict=True)
        )
        slots["__globals__"] |= _named_in_strings(code, namespace)
        for name, value in slots["__globals__"].items():
            if is_lazy_import(value):
                slots["__globals__"][name] = _FailedImport(lazy_path(value, name))
        slots["__annotations__"] = own_hints(function, closure)  # now, since a worker does not have the names in them
        defaults = dict(
            zip(code.co_varnames[: code.co_argcount][::-1], (function.__defaults__ or ())[::-1], strict=False)
        )
        variables = slots["__globals__"] | closure | defaults | (function.__kwdefaults__ or {})
        self.captured.append((function.__name__, variables))
        self.modules |= origins.imports_in(code, namespace.get("__package__") or "")
        if origins.names_in(code) & {"environ", "getenv"}:
            self.variables.update(filter(str.isidentifier, origins.strings_in(code)))
        return reduced

    def _class(self, cls: type) -> Any:
        make, arguments, (attributes, slots), *rest = cloudpickle._dynamic_class_reduce(cls)
        # With its tracking id, loading a class again would rebind the methods that other versions of a task still use.
        arguments = (*arguments[:-2], None, None)
        attributes = {name: value for name, value in attributes.items() if not name.startswith("__msgspec_")}
        attributes["__qualname__"] = cls.__qualname__
        attributes["__annotations__"] = own_hints(cls, {cls.__name__: cls})
        if getattr(cls, "__pydantic_complete__", False):
            attributes["__pydantic_parent_namespace__"] = None  # every local of the enclosing function
        if issubclass(cls, msgspec.Struct):
            make, arguments = _struct_factory(cls), ()
            attributes = {name: value for name, value in attributes.items() if type(value) is not MemberDescriptorType}
        self._classes.append(cls)
        self.captured.append((cls.__name__, attributes))
        return make, arguments, (attributes, slots), *rest

    def _code(self, code: CodeType) -> Any:
        file = code.co_filename
        if file not in self._sources:
            self._sources[file] = "".join(linecache.getlines(file))
        if not self._sources[file]:
            return NotImplemented
        return restore_code, (code.replace(co_filename=""), _label(file), self._sources[file])


class _CanonicalPickler(TaskPickler):
    """A pickler for digests, whose output ignores source positions, hash order and the identity of strings."""

    def persistent_id(self, value: Any) -> Any:
        if type(value) is str:
            return value.encode(errors="surrogatepass")
        return (type(value), sorted(value, key=repr)) if type(value) in (set, frozenset) else None

    def reducer_override(self, value: Any) -> Any:
        if type(value).__module__.startswith("pydantic.") and type(value).__name__ == "Decorator":
            return type(value), (value.cls_var_name, value.func, value.info)  # without the address of its class
        return super().reducer_override(value)

    def _class(self, cls: type) -> Any:
        reduced = super()._class(cls)
        attributes = {name: value for name, value in sorted(reduced[2][0].items()) if name not in _INCIDENTAL}
        return *reduced[:2], attributes

    def _code(self, code: CodeType) -> Any:
        counts = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags
        names = code.co_name, code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
        return CodeType, (repr((counts, names, code.co_code, code.co_exceptiontable)), list(code.co_consts))


def _reduce_special(value: Any) -> Any:
    """Reduce the objects that cloudpickle rejects, or would look up in a module that workers do not have."""
    if type(value).__name__ == "TypeAliasType" and not origins.is_importable_module(value.__module__):
        params = value.__type_params__
        expanded = expand_aliases(value[params] if params else value)
        return functools.partial(typing.TypeAliasType, type_params=params), (value.__name__, expanded)
    if isinstance(value, ForwardRef):  # without the globals of its module
        return ForwardRef, (value.__forward_arg__,)
    if isinstance(value, typing.TypeVar) and (
        value.__infer_variance__ or not origins.is_importable_module(value.__module__)
    ):
        options = {name: evaluate_deferred(value, name) for name in ("bound", "default")}
        return functools.partial(typing.TypeVar, **options), (value.__name__, *evaluate_deferred(value, "constraints"))
    if isinstance(value, functools.cached_property):
        return type(value), (value.func,), {"attrname": value.attrname}
    if isinstance(value, _STRUCT_FIELD):
        options = {name: getattr(value, name) for name in ("default", "default_factory", "name")}
        return functools.partial(msgspec.field, **options), ()
    if value is dataclasses.MISSING:  # Before Python 3.15, a copy of it would give every field a default.
        return getattr, (dataclasses, "MISSING")
    if value is os.environ:
        return getattr, (os, "environ")
    return NotImplemented


def _struct_factory(cls: type[msgspec.Struct]) -> Any:
    """Return a function that defines a Struct again. Its layout and hooks cannot be added to an empty class."""
    fields = []
    for item in fields_of(cls):
        default = {"default_factory": item.factory} if item.factory else {"default": item.default}
        fields.append((item.name, Any, msgspec.field(name=item.key, **default)))
    config = cls.__struct_config__
    options = {name: getattr(config, name) for name in dir(config) if not name.startswith("_")}
    hooks = {name: value for name, value in vars(cls).items() if name == "__post_init__"}
    options |= {"bases": cls.__bases__, "module": cls.__module__, "kw_only": not cls.__match_args__, "namespace": hooks}
    return functools.partial(msgspec.defstruct, cls.__name__, fields, **options)


def _perform_lazy_imports(function: FunctionType) -> None:
    """Import what a function uses of its module's lazy imports, including submodules such as `xml.dom`."""
    if pending := getattr(sys, "lazy_modules", ()):
        names = origins.names_in(function.__code__)
        for name in names:
            value = global_value(function.__globals__, name)
            prefix = f"{value.__name__}." if type(value) is ModuleType else " "
            for path in list(pending):
                if path.startswith(prefix) and path.removeprefix(prefix).partition(".")[0] in names:
                    with suppress(Exception):  # It may be an attribute, or fail only when the task uses it.
                        import_module(path)


class _FailedImport:
    """A lazy import that fails here. It stays lazy in the worker, so that only its use raises."""

    def __init__(self, path: list[str]) -> None:
        self._path = path

    def __reduce__(self) -> tuple[Any, ...]:
        return restore_lazy_import, (self._path,)


def _without_annotations(function: FunctionType) -> FunctionType:
    """Copy a function for cloudpickle, which would fail on an annotation that only type checkers can evaluate."""
    bare = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    for name in ("__name__", "__qualname__", "__module__", "__doc__", "__dict__", "__defaults__", "__kwdefaults__"):
        setattr(bare, name, getattr(function, name))
    return bare


def _named_in_strings(code: CodeType, namespace: Mapping[str, Any]) -> dict[str, Any]:
    """Return the globals that a library, `eval` or `globals()` looks up by a name in a string."""
    text, used = "\n".join(origins.strings_in(code)), origins.names_in(code)
    names = [name for name in _SQL_TABLE.findall(text) if hasattr(type(namespace.get(name)), "columns")]
    if used & {"query", "eval"}:
        names += _QUERY_VARIABLE.findall(text)
    # Disassembling is slow, so it only tells these built-ins from attributes with the same names.
    if used & _EVALUATING and origins.globals_in(code) & _EVALUATING:
        names += re.findall(r"\w+", text)
    return {name: namespace[name] for name in names if name in namespace}


def _label(file: str) -> str:
    """Return the name of a file or a notebook cell for tracebacks."""
    with suppress(KeyError, AttributeError, TypeError):  # not in IPython, or not a cell
        return " ".join(sys.modules["IPython"].get_ipython().compile.format_code_name(file))
    return os.path.basename(file)


def _unpicklable(task: str, pickler: TaskPickler, error: Exception) -> UsageError:
    """Name the variable that is to blame: the innermost one that is not a function or class."""
    hint = "create it inside the task, or in a module that the task uses as `module.name`"
    for owner, variables in reversed(pickler.captured):
        for name, value in variables.items():
            if not isinstance(value, type | FunctionType) and not _can_pickle(value):
                user = f"the task `{task}`" if owner.strip("<>") == task else f"the task `{task}`, through `{owner}`,"
                message = f"{user} uses `{name}` ({type(value).__name__}), which cannot be sent to a worker: {error}"
                return UsageError(message, hint=hint)
    return UsageError(f"the task `{task}` cannot be sent to a worker: {error}", hint="define it in a module")


def _can_pickle(value: Any) -> bool:
    try:
        TaskPickler(SimpleNamespace(write=lambda _: None)).dump(value)
    except Exception:
        return False
    return True
