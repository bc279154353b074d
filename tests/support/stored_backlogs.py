"""Backlogs that are written straight into a stopped member's store, much faster than a client could start them."""

from contextlib import closing

from graft.engine import Engine
from graft.engine.commands import RegisterMember, RegisterPlan, RegisterRelease, ShelveRuns, StartRun
from graft.engine.driver.state.loader import Loader
from graft.engine.driver.state.view import StateView
from graft.engine.records import ReleaseFlow
from graft.engine.replay_rules import SHELF_RULES
from graft.interfaces import WriteBatch
from graft.plan import encode
from graft.plan.apps import app_base
from graft.raft.driver.overlay import Overlay
from graft.storage.store import open_store

BATCH = 2000


def add_backlog(directory, plan, count, prefix="r", **options):
    """Add shelved runs of the app `shop`, with the ids `r0`, `r1` and so on. `options` are fields of `StartRun`.

    They all count as part of the last applied entry, so the member no longer agrees with the others of its cluster.
    """
    with closing(open_store(directory)) as store:
        index = store.bounds().applied
        engine = Engine(strict=True)
        Loader(engine, StateView(store, Overlay())).load(store)

        def apply(command):
            engine.applied = index - 1
            applied = engine.apply(index, command)
            assert applied.refused is None, applied.refused
            return applied.result

        # The cluster may have stopped before a registration activated these rules.
        apply(RegisterMember("filler", index, (), rules=SHELF_RULES))
        plan_hash = apply(RegisterPlan(encode(plan)))
        apply(RegisterRelease("shop", prefix, (ReleaseFlow(plan_hash),)))
        base = app_base("shop", prefix)
        for low in range(0, count, BATCH):
            numbers = range(low, min(low + BATCH, count))
            runs = tuple(apply(StartRun(f"{prefix}{n}", plan_hash, b"{}", base, **options)) for n in numbers)
            apply(ShelveRuns(runs))
            assert not engine.state.live_runs(), "some runs cannot be shelved"
            store.commit(WriteBatch(changes=engine.drain(), applied=index))
