"""A member reports its expired lease, whatever it notices first after a stall."""

from types import SimpleNamespace

from graft.member.cluster.lease_times import LeaseTimes
from graft.member.cluster.leases import UNKNOWN, Lease


def ignore(*arguments):
    pass


def test_expiry_is_reported_if_the_rejection_overtakes_the_timer():
    events, clock = [], SimpleNamespace(monotonic=lambda: 0.0)
    host = SimpleNamespace(
        observers=[SimpleNamespace(lease_renewed=ignore, lease_lost=lambda running: events.append("expired"))],
        driver=SimpleNamespace(when_applied=ignore, leads=False),
        attempts=SimpleNamespace(running=1),
        lose_attempts=lambda: events.append("attempts lost"),
        new_incarnation=lambda: events.append("new incarnation"),
    )
    lease = Lease(
        host, None, SimpleNamespace(call_later=ignore, read_index=lambda done, patient: None), clock, LeaseTimes(), None
    )
    lease.start_with_lease()
    clock.monotonic = lambda: 9.0
    lease._rejected(UNKNOWN)
    assert events == ["expired", "attempts lost", "new incarnation"]
