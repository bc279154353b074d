"""A program that uses Graft, and prints what that changed in its process. Arguments: address, certificate, key, CA."""

import asyncio
import builtins
import gc
import json
import locale
import logging
import os
import resource
import signal
import sys
import threading
import warnings
from importlib import import_module
from pathlib import Path

import trio

FLOW = "graft = 1\nname = 'f'\nnodes.a.value = 1\noutputs.one = '${ a.out }'"
OWN = ("graft", "graft_dsl", "__main__", "__mp_main__")
MISSING = object()


async def use_client(address, *files):
    import graft
    from graft.security.tls import ClientSecurity, TlsFiles
    from graft_dsl import compile_text

    plan = compile_text(FLOW, filename="flow.toml", base=Path.cwd()).plan
    async with graft.Client(address, security=ClientSecurity(TlsFiles(*map(Path, files)), "demo")) as client:
        run_id = await client.start(plan, base=Path.cwd())
        assert [event async for event in client.watch(run_id)]
        assert (await client.wait(run_id)).status == "succeeded"


def use_graft():
    import graft
    import graft.testing.pytest_plugin
    import graft_dsl

    assert all(getattr(graft, name) is not MISSING for name in graft.__all__)  # as in `from graft import *`
    trio.run(use_client, *sys.argv[1:])
    asyncio.new_event_loop().run_until_complete(use_client(*sys.argv[1:]))  # `asyncio.run` changes the policy's state

    @graft.task
    def double(number: int) -> int:
        return 2 * number

    @graft.flow
    def doubled(number: int):
        return {"result": double(number)}

    Path("flow.toml").write_text(FLOW)
    assert graft_dsl.compile_file(Path("flow.toml")).plan.name == "f"
    assert doubled._repr_mimebundle_()
    outputs = [doubled(1), trio.run(graft.arun, doubled, {"number": 1})]
    assert outputs == [{"result": 2}] * 2, outputs
    assert graft.get_run(graft.start("flow.toml").id).result() == {"one": 1}
    assert graft.resume_runs(doubled) == []
    graft.shutdown()


def import_dependencies():
    """Import every other module that Graft will, so that there is an original to compare with."""
    if (child := os.fork()) == 0:
        use_graft()
        Path("modules.json").write_text(json.dumps(list(foreign_modules())))
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    for name in json.loads(Path("modules.json").read_text()):
        if name not in sys.modules:
            import_module(name)
    assert "graft" not in sys.modules


def foreign_modules():
    return {name: module for name, module in sys.modules.items() if name.partition(".")[0] not in OWN}


def attributes():
    """Return the attributes of every module, and of every class that is defined in one or in such a class."""
    owners = foreign_modules()
    pending, seen, reachable = list(owners.items()), set(), {}
    for prefix, owner in pending:
        for name, value in list(vars(owner).items()):
            reachable[f"{prefix}.{name}"] = value
            if issubclass(type(value), type) and id(value) not in seen:
                seen.add(id(value))
                pending.append((f"{value.__module__}:{value.__qualname__}", value))
    return reachable


def settings():
    loggers = {"": logging.root, **logging.root.manager.loggerDict}
    wakeup = signal.set_wakeup_fd(-1)
    signal.set_wakeup_fd(wakeup)
    return {
        "signals": ([signal.getsignal(number) for number in signal.valid_signals()], wakeup),
        "signal mask": signal.pthread_sigmask(signal.SIG_BLOCK, ()),
        "warning filters": warnings.filters[:],
        "logging": {
            name: state
            for name, logger in loggers.items()
            if isinstance(logger, logging.Logger)
            and any(state := (logger.level, logger.handlers[:], logger.filters[:], not logger.propagate))
        },
        "environment": (dict(os.environ), os.getcwd(), locale.setlocale(locale.LC_ALL), os.umask(0o22)),
        "event loop policy": (asyncio.get_event_loop_policy(), sys.get_asyncgen_hooks()),
        "resource limits": [resource.getrlimit(getattr(resource, name)) for name in dir(resource) if "RLIMIT_" in name],
        "imports": (sys.path[:], sys.path_hooks[:], builtins.__import__),
        "finders": [finder for finder in sys.meta_path if type(finder).__name__ != "AliasImporter"],
        "interpreter": (gc.isenabled(), gc.get_threshold(), sys.getswitchinterval(), sys.getrecursionlimit()),
        "tracing": (sys.gettrace(), sys.getprofile()),
        "threads": [thread for thread in threading.enumerate() if not thread.daemon],
        "descriptors": [os.fstat(fd).st_ino for fd in range(3)],
    }


def is_patch(name, before, after):
    """Tell a patch from a library's own state, such as a counter or a cache that it fills on first use."""
    if before is after or name.endswith((".__slotnames__", ".__warningregistry__", "_CountingAttr.cls_counter")):
        return False
    is_graft = str(getattr(after, "__module__", "")).partition(".")[0] in OWN
    if before is MISSING or before is None:
        return is_graft or type(after) is type(is_patch)
    is_public = not name.rpartition(".")[2].startswith("_")
    return is_graft or callable(before) or (is_public and before != after)


def main():
    import_dependencies()
    os.umask(0o22)
    old_settings, old = settings(), attributes()
    use_graft()
    new_settings, new = settings(), attributes()
    changes = [name for name in old | new if is_patch(name, old.get(name, MISSING), new.get(name, MISSING))]
    changes += [name for name in old_settings if old_settings[name] != new_settings[name]]
    changes += ["trio_asyncio"] * ("trio_asyncio" in sys.modules)  # importing it patches asyncio
    print(json.dumps({"changes": sorted(changes), "last finder": type(sys.meta_path[-1]).__name__}))


if __name__ == "__main__":
    main()
