"""Division of a call into the arguments of its function and the options of its step.

In `await fetch(url, timeout=5)`, the function gets every keyword that it accepts. The others are step options, and so
is any keyword with a trailing `_`.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from graft.async_flows.current import running_loop
from graft.usercode.functions import inspect_function
from graft.utilities.type_hints import signature
from graft_dsl.python.recording import MAY_CHANGE


class SplitCall(NamedTuple):
    # By parameter name or, where the signature does not tell that, by position.
    arguments: dict[str, Any]
    options: dict[str, Any]


class Parameters(NamedTuple):
    """The parameters of a task's function, without the one for its `Context`."""

    # The signature by which positional arguments get their names, or None if it cannot name them.
    signature: inspect.Signature | None
    names: frozenset[str]
    # The function has `**kwargs`.
    accepts_any: bool


@functools.lru_cache(maxsize=1024)
def parameters_of(function: Callable[..., Any]) -> Parameters:
    """Inspect a function or a class node."""
    inspected = inspect_function(function.__name__, function)
    names = frozenset(inspected.params)
    if isinstance(function, type):
        kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
        fields = [inspect.Parameter(name, kind, default=None) for name in inspected.params]
        if inspected.accepts_any:
            fields.append(inspect.Parameter("_", inspect.Parameter.VAR_KEYWORD))
        return Parameters(inspect.Signature(fields), names, inspected.accepts_any)
    declared = signature(function)
    own = [param for param in declared.parameters.values() if param.name != inspected.context]
    # A decorator may pass further arguments to the function whose signature it shows.
    if "__wrapped__" in vars(function) or any(param.kind is param.VAR_POSITIONAL for param in own):
        return Parameters(None, names, inspected.accepts_any)
    return Parameters(declared.replace(parameters=own), names, inspected.accepts_any)


@functools.lru_cache(maxsize=1024)
def positional_names(function: Callable[..., Any]) -> tuple[str, ...]:
    """Return the parameters that positional arguments fill, if every decorator passes them on as they are."""
    own, names, _ = parameters_of(function)
    params = (own or signature(function)).parameters.values()
    return tuple(param.name for param in params if param.name in names and param.kind is not param.KEYWORD_ONLY)


def split_call(
    function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], *, is_partial: bool = False
) -> SplitCall:
    """Split the call of a function. Raises TypeError like the call itself, unless `is_partial` allows omissions."""
    signature, names, accepts_any = parameters_of(function)
    keywords, options = split_keywords(kwargs, names, accepts_any=accepts_any)
    if signature is None:
        positional = {str(index): value for index, value in enumerate(args)}
        return SplitCall(positional | keywords, options)
    bind = signature.bind_partial if is_partial else signature.bind
    try:
        bound = bind(*args, **keywords).arguments
    except TypeError as error:
        raise TypeError(f"{function.__name__}(): {error}") from None
    arguments: dict[str, Any] = {}
    for name, value in bound.items():
        if signature.parameters[name].kind is inspect.Parameter.VAR_KEYWORD:
            arguments |= value
        else:
            arguments[name] = value
    return SplitCall(arguments, options)


def split_keywords(kwargs: dict[str, Any], params: Collection[str], *, accepts_any: bool = False) -> SplitCall:
    """Split the keywords of a call, given the names of the function's parameters."""
    unknown = [key for key in kwargs if key not in params]
    if not unknown:
        return SplitCall(kwargs, {})
    from graft_dsl.grammar.keys import MODIFIERS  # lazy: most calls have no options

    if accepts_any:
        options = [
            key for key in unknown if key.endswith("_") and (key[:-1] in ("name", MAY_CHANGE) or key[:-1] in MODIFIERS)
        ]
        effect = kwargs["effect"] if "effect" in unknown else None
        if isinstance(effect, str) and effect == "once":
            problem = '`effect="once"` would be passed to the function\'s `**` parameter'
            running_loop().refuse(problem, 'write `effect_="once"`')
    else:
        names = (MODIFIERS.keys() - {"affinity", "queue"}) | {"name"}
        options = [key for key in unknown if key.endswith("_") or key in names]
    arguments = {key: value for key, value in kwargs.items() if key not in options}
    return SplitCall(arguments, {key.rstrip("_"): kwargs[key] for key in options})
