"""References to classes, in the form `module:QualifiedName`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from types import MemberDescriptorType
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

Importer = Callable[[str], Any]
"""A function that imports a module by name, or raises ImportError or LookupError."""

sent_with: Final[WeakKeyDictionary[type, str]] = WeakKeyDictionary()
"""The classes that arrived with a by-value task, and its target."""

rebuilt_classes: Final[WeakSet[type]] = WeakSet()
"""The classes that Graft has made, under the names of others (`graft.values.class_descriptions`)."""

unloaded_classes: Final[WeakSet[type]] = WeakSet()
"""The classes of the modules that Graft has unloaded. They are from other code than the current one."""

ALIAS_HINT: Final = "if the class has moved or been renamed, keep it importable under its old name"

_prefers_imported_modules = False


def class_reference(cls: type) -> str:
    """Return `module:QualifiedName`, followed by `@target` if only that task has the class."""
    return f"{qualified_name(cls)}@{sent_with[cls]}" if cls in sent_with else qualified_name(cls)


def qualified_name(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def class_name(cls: type) -> str:
    """Return the name of a class for messages."""
    return f"{cls.__module__}.{cls.__qualname__}".removeprefix("builtins.")


def instance_phrase(name: str) -> str:
    """Return the name of a class with its indefinite article: `an int`, `an Order`, `a UUID`."""
    return f"{'an' if name.lstrip('_')[:1].lower() in 'aeio' else 'a'} {name}"


def prefer_imported_modules() -> None:
    """Stop taking the script for a module that has also been imported, because this process runs an app's steps.

    A script that calls `uvicorn.run("main:api")` exists twice, and the app uses the classes of the imported copy.
    """
    global _prefers_imported_modules
    _prefers_imported_modules = True


def load_module(name: str, importer: Importer) -> Any:
    """Import a module. Workers import a script under its file name, but in its own process it is `__main__`."""
    if _prefers_imported_modules and name in sys.modules:
        return importer(name)
    main = sys.modules["__main__"]
    spec = getattr(main, "__spec__", None)
    file = Path(getattr(main, "__file__", None) or "")
    is_main = name == "__main__" or (name == spec.name if spec else file.name == f"{name}.py")
    return main if is_main else importer(name)


def unload_module(name: str) -> None:
    """Remove a module from `sys.modules`, and add its classes to `unloaded_classes`."""
    holders: list[Any] = [sys.modules.pop(name)]
    for holder in holders:  # The list grows by the classes, which may contain others.
        for member in list(getattr(holder, "__dict__", {}).values()):
            if issubclass(type(member), type) and member.__module__ == name and member not in holders:
                holders.append(member)
                with suppress(TypeError):  # Its metaclass has made it unhashable.
                    unloaded_classes.add(member)


def has_finder(module: str) -> bool:
    """Return whether the package of a module could be imported if it were not loaded already."""
    package = module.partition(".")[0]
    if package == "__main__" or package in sys.stdlib_module_names:
        return True
    return any(finder.find_spec(package, None) for finder in sys.meta_path if hasattr(finder, "find_spec"))


def find_class(reference: str, importer: Importer, *, accepts_unloaded: bool = True) -> type:
    """Return the class that a reference names. Raises ImportError or LookupError."""
    module, _, name = reference.partition(":")
    try:
        target = load_module(module, importer)
    except ImportError, LookupError:
        if cls := loaded_class(reference, accepts_unloaded=accepts_unloaded):
            return cls
        raise
    for part in name.split("."):
        target = getattr(target, part, None)
    if cls := target if isinstance(target, type) else loaded_class(reference, accepts_unloaded=accepts_unloaded):
        return cls
    raise LookupError(f"the class `{name}` is not defined at the top level of the module `{module}`")


def loaded_class(reference: str, *, accepts_unloaded: bool = True) -> type | None:
    """Find the latest definition of a class that is local to a function, or was sent by value."""
    name = reference.partition(":")[2]
    matches = [cls for cls in subclasses(object) if cls.__qualname__ == name and qualified_name(cls) == reference]
    if not accepts_unloaded:
        matches = [cls for cls in matches if cls not in unloaded_classes]
    return next((cls for cls in reversed(matches) if cls not in rebuilt_classes), None)


def subclasses(cls: type) -> Iterator[type]:
    """Yield the direct and indirect subclasses of `cls`, older siblings first."""
    direct: list[type] = type.__subclasses__(cls)
    for subclass in direct:
        yield subclass
        yield from subclasses(subclass)


@lru_cache(maxsize=1024)
def slots_of(cls: type) -> dict[str, MemberDescriptorType]:
    """Return the descriptors of the attributes that instances hold outside their `__dict__`, by name."""
    members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}
    slots = {name: member for name, member in members.items() if isinstance(member, MemberDescriptorType)}
    return {name: slot for name, slot in slots.items() if not name.startswith("__")}
