"""Replicated state of apps: their releases, and which one is current.

The flows of the current release are ordinary deployments, so schedules, triggers and starts by name need no other
path. A release becomes current when it is first registered, or when the current one has had no worker for
`VACANCY_MS`. A worker of an earlier release that merely restarts or reconnects therefore takes nothing over.

A release that joins as the *candidate* gets only its share of the new runs (`graft.engine.operations.ramps`). One that
a user rolls back or abandons is *withdrawn*. Neither becomes current unless a user chooses it.

In development, undoing an edit brings back an unnamed release. That need not wait if the app has no worker at all. The
displaced release can reclaim its place for the rest of `VACANCY_MS`, so the eventual outcome is the same.

The workers of a release may have imported different modules, so a release is the union of what they have registered.
Refusing an incomplete worker was rejected: it would stop a web server, and the first to connect could not be judged.
A schedule fires only while a connected worker declares it, if there is any (`schedules.follow_workers`).
Triggers have a similar rule (`triggers.is_undeclared`). The name of an unnamed release depends on those imports too, so
its worker first checks whether it has the files of a known one (`graft.apps.releases`).

`graft.engine.operations.releases` moves runs between releases.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from graft.engine.commands import ChooseRelease, DeployFlow, RegisterRelease, RemoveDeployment
from graft.engine.effects import PlansReleased, ReleaseReduced
from graft.engine.records import App, Deployment, Release, ReleaseFlow
from graft.engine.registries import deployments, schedules
from graft.engine.replay_rules import WHOLE_RELEASE_RULES
from graft.engine.scheduler import fairness, pools
from graft.engine.state import State
from graft.errors import PlanError
from graft.namespaces import namespace_of, unqualified
from graft.plan.apps import app_base, release_key, split_slot_kind
from graft.plan.deployment import DeclaredSchedule, DeclaredTrigger, decode_schedule, decode_trigger

MAX_RELEASES: Final = 20
"""The number of releases of an app beyond which the oldest unused one is forgotten. It then counts as new."""

MAX_PAUSES: Final = 1000
"""The number of paused schedules of removed flows that an app remembers."""

COMPARE_FIRST: Final = "the worker may have the files of a known release"


def plans_of(s: State, command: RegisterRelease) -> list[str]:
    """Return the hashes of the plans that a registration reads."""
    return sorted({flow.plan for flow in (*command.flows, *_known_flows(s, command))})


def release_to_compare(s: State, command: RegisterRelease) -> Release | None:
    """Return an unnamed release whose files a new worker has yet to compare with its own, if there is one.

    The engine decides this, so that of two workers that start at once, the second sees the first.
    """
    app = s.apps.get(command.app)
    if app is None or not (command.sources and command.may_take_over):
        return None
    for name in ("" if command.is_candidate else app.current, app.candidate, command.release):
        release = s.releases.get(release_key(app.name, name))
        if release is None or not release.sources:
            continue
        if name == command.release and (name in command.compared or set(release.sources) <= set(command.sources)):
            return None
        if name not in command.compared:
            return release
    return None


def check_registration(s: State, command: RegisterRelease) -> str | None:
    """Return the reason for rejecting a worker, if there is one."""
    for flow in command.flows:
        if problem := _check_flow(s, command.app, flow):
            return problem
    for flow in _completed_flows(s, command):
        if problem := _check_flow(s, command.app, flow):
            return f"with what other workers of the release {command.release} have declared, {problem}"
    return None


def register(s: State, command: RegisterRelease) -> str | None:
    """Record that a worker has connected, after `check_registration`. Return a warning for it, if there is one."""
    app = s.apps.get(command.app)
    if app is None:
        app = App(name=command.app)
        s.add(app)
    release = s.releases.get(release_key(app.name, command.release))
    is_new = release is None
    if release is None:
        release = Release(name=release_key(app.name, command.release), app=app.name, release=command.release)
        release.registered_at = s.meta.clock
        s.add(release)
    s.edit(release)
    flows = _completed_flows(s, command)
    known = _by_name(s, _known_flows(s, command))
    merged = known | _by_name(s, flows)
    release.flows = tuple(merged.values())
    if s.meta.rules >= WHOLE_RELEASE_RULES:
        release.flow_names = tuple(map(unqualified, merged))
        if not is_new and len(merged) > len(known):
            release.extended = fairness.next_number(s)
    release.sources = tuple({source.flow: source for source in (*release.sources, *command.sources)}.values())
    release.note = command.note
    release.offered = fairness.next_number(s)

    warning = None
    if is_new:
        if command.is_candidate and app.current:
            _set_candidate(s, app, release, 0)
        else:
            warning = _make_current(s, app, release)
        _forget_old_releases(s, app)
    elif not release.takes_runs:
        return None
    elif app.current == release.release:
        # A flow that this worker lacks is not deployed again, since an operator may have removed it.
        _deploy_flows(s, release, flows)
    elif app.displaced == release.release and s.meta.wall < app.displaced_until:
        warning = _make_current(s, app, release)
    elif command.may_take_over and _is_idle(s, app):
        warning = _take_over(s, app, release)
    if app.current != release.release or s.meta.rules < WHOLE_RELEASE_RULES:
        return warning
    s.edit(app)
    app.is_connecting = not release.has_workers
    return warning


def choose(s: State, command: ChooseRelease) -> str | None:
    """Apply a user's choice of a release, or return the reason for rejecting it."""
    release = s.releases.get(release_key(command.app, command.release))
    if release is None:
        return "no worker of it has connected"
    app = s.apps[release.app]
    current = s.releases[release_key(app.name, app.current)]
    if not release.has_workers and (command.percent != 0 or release.release != app.candidate):
        return "it has no worker"
    if command.percent is not None:
        if release is current:
            return "it is current, so it gets all runs that no candidate does"
        _set_candidate(s, app, release, command.percent)
        return None

    if release.release != app.candidate:
        if app.candidate:
            _withdraw(s, s.releases[release_key(app.name, app.candidate)])
        if release.registered_at < current.registered_at:
            _withdraw(s, current)
    _set_candidate(s, app, None, 0)
    s.edit(release)
    # The runs that are parked on the withdrawn release now try this one.
    release.offered = fairness.next_number(s)
    if release is not current:
        release.note = command.note
        _make_current(s, app, release)
    return None


def _withdraw(s: State, release: Release) -> None:
    s.edit(release)
    release.is_withdrawn = True


def _set_candidate(s: State, app: App, release: Release | None, percent: int) -> None:
    name = "" if release is None else release.release
    s.edit(app)
    if name != app.candidate:
        app.awaited_since = 0 if release is None or release.has_workers else s.meta.wall
        s.set_vacancy_timer(app)
    app.candidate = name
    app.percent = percent
    if release is not None:
        s.edit(release)
        release.is_unproven = True
        release.is_withdrawn = False


def _known_flows(s: State, command: RegisterRelease) -> tuple[ReleaseFlow, ...]:
    """Return the flows that earlier workers of a release have registered, and that it keeps."""
    release = s.releases.get(release_key(command.app, command.release))
    return () if release is None or s.meta.rules < WHOLE_RELEASE_RULES else release.flows


def _by_name(s: State, flows: Iterable[ReleaseFlow]) -> dict[str, ReleaseFlow]:
    return {s.plans[flow.plan].plan.stored_name: flow for flow in flows}


def _completed_flows(s: State, command: RegisterRelease) -> list[ReleaseFlow]:
    """Return a worker's flows, with the schedules and triggers that other workers of its release have given them."""
    known = _by_name(s, _known_flows(s, command))
    flows = []
    for name, flow in _by_name(s, command.flows).items():
        earlier = known.get(name, flow)
        all_schedules = _latest_rules(earlier.schedules + flow.schedules, decode_schedule)
        all_triggers = _latest_rules(earlier.triggers + flow.triggers, decode_trigger)
        flows.append(flow._replace(schedules=all_schedules, triggers=all_triggers))
    return flows


def _latest_rules(
    rules: Iterable[bytes], decode: Callable[[bytes], DeclaredSchedule | DeclaredTrigger]
) -> tuple[bytes, ...]:
    """Return the last rule of each name."""
    return tuple({decode(rule).name: rule for rule in rules}.values())


def _deployed_rules(s: State, app: str) -> set[str]:
    """Return the schedules and triggers of an app, as a message names them."""
    names: set[str] = set()
    for flow, deployment in s.deployments.items():
        if deployments.app_of(deployment) == app:
            version = deployment.current
            names |= {f"the schedule {decode_schedule(rule).name}" for rule in version.schedules}
            names |= {f"the trigger {unqualified(flow)}:{decode_trigger(rule).name}" for rule in version.triggers}
    return names


def _is_idle(s: State, app: App) -> bool:
    return not app.is_connecting and not any(release.has_workers for release in s.releases_of(app.name))


def _take_over(s: State, app: App, release: Release) -> str | None:
    """Make a release current at once, and let the displaced one return until it would have been replaced anyway."""
    displaced = app.current
    deadline = app.replaced_at
    warning = _make_current(s, app, release)
    app.displaced = displaced
    app.displaced_until = deadline
    return warning


def _check_flow(s: State, app: str, flow: ReleaseFlow) -> str | None:
    graph = s.plans.get(flow.plan)
    if graph is None:
        return deployments.NO_PLAN
    name = graph.plan.stored_name
    if namespace_of(name) != namespace_of(app):
        return f"the flow {graph.plan.name} is in another namespace"
    deployment = s.deployments.get(name)
    if deployment is not None and (owner := deployments.app_of(deployment)) != app:
        by = "" if owner is None else f" by the app {unqualified(owner)}"
        return f"a flow named {graph.plan.name} is already deployed{by}: rename one, or remove that deployment"
    try:
        deployments.check_rules(name, flow.schedules, flow.triggers)
    except PlanError as error:
        return str(error)
    return None


def _make_current(s: State, app: App, release: Release) -> str | None:
    """Make a release current. Return a warning if that removes schedules or triggers."""
    s.edit(app)
    app.displaced = ""
    app.is_connecting = False
    app.current = release.release
    app.current_since = s.meta.clock
    app.vacant_since = 0 if release.has_workers else s.meta.wall
    s.edit(release)
    release.is_unproven = False
    release.is_withdrawn = False
    release.offered = fairness.next_number(s)
    rules = _deployed_rules(s, app.name)
    _deploy_flows(s, release, release.flows)
    schedules.follow_workers(s)
    s.set_vacancy_timer(app)

    removed = rules - _deployed_rules(s, app.name)
    if not removed:
        return None
    warning = f"the release {release.release} of {app.name} is now current, and removes {', '.join(sorted(removed))}"
    s.effects.append(ReleaseReduced(warning))
    return warning


def _deploy_flows(s: State, release: Release, flows: Iterable[ReleaseFlow]) -> None:
    """Deploy flows of a release, and remove those that it lacks. Unchanged ones keep the state of their schedules."""
    app = s.apps[release.app]
    base = app_base(unqualified(release.app), release.release)
    kept = _by_name(s, release.flows)
    for name, deployed in sorted(s.deployments.items()):
        if name not in kept and deployments.app_of(deployed) == release.app:
            _remember_pauses(s, app, name)
            deployments.remove(s, RemoveDeployment(name, deployed.revision))

    for name, flow in _by_name(s, flows).items():
        deployment = s.deployments.get(name)
        # Something else may have taken the name while this release was not current.
        if deployment is not None and deployments.app_of(deployment) != release.app:
            continue
        if deployment is not None and _runs(deployment, flow, base):
            if s.meta.rules >= WHOLE_RELEASE_RULES:
                # A run of another flow with this name may have changed them.
                pools.declare(s, pools.declared(s.plans[flow.plan]).items())
            continue
        revision = 0 if deployment is None else deployment.revision
        command = DeployFlow(flow.plan, revision, base, "", flow.schedules, flow.triggers, flow.retention, release.note)
        deployments.deploy(s, command, _take_pauses(s, app, name))


def _remember_pauses(s: State, app: App, flow: str) -> None:
    if s.meta.rules >= WHOLE_RELEASE_RULES:
        pauses = [(flow, name, note) for name, note in schedules.pauses_of(s, flow).items()]
        s.edit(app)
        app.pauses = (*app.pauses, *pauses)[-MAX_PAUSES:]


def _take_pauses(s: State, app: App, flow: str) -> tuple[tuple[str, str], ...]:
    """Remove and return the pauses that a flow had when a release removed it."""
    pauses = tuple((name, note) for owner, name, note in app.pauses if owner == flow)
    if pauses:
        s.edit(app)
        app.pauses = tuple(pause for pause in app.pauses if pause[0] != flow)
    return pauses


def _runs(deployment: Deployment, flow: ReleaseFlow, base: str) -> bool:
    """Return whether the current version of a deployment is this flow of this release."""
    version = deployment.current
    return version.base == base and flow == (version.plan, version.schedules, version.triggers, version.retention)


def _forget_old_releases(s: State, app: App) -> None:
    releases = s.releases_of(app.name)
    kept = (app.current, app.candidate)
    unused = [release for release in releases if not release.has_workers and release.release not in kept]
    for release in unused[: max(0, len(releases) - MAX_RELEASES)]:
        s.effects.append(PlansReleased(tuple(flow.plan for flow in release.flows)))
        s.delete(release)
        if release.name in s.release_counts:
            s.delete(s.release_counts[release.name])


def update_workers(s: State) -> bool:
    """Derive which releases have workers from the slots of the members. Return whether one has gained its first."""
    served: set[str] = set()
    for member in s.members.values():
        for kind, count in member.slots if member.live and not member.standby else ():
            if count and (found := split_slot_kind(kind)) is not None:
                served.add(release_key(*found))

    has_gained = False
    for name, release in sorted(s.releases.items()):
        if release.has_workers == (name in served):
            continue
        s.edit(release)
        release.has_workers = name in served
        if release.has_workers:
            release.offered = fairness.next_number(s)
            has_gained = True
        app = s.apps[release.app]
        if app.current == release.release:
            s.edit(app)
            app.is_connecting = False
            app.vacant_since = 0 if release.has_workers else s.meta.wall
        elif app.candidate == release.release:
            s.edit(app)
            app.awaited_since = 0 if release.has_workers else s.meta.wall
        s.set_vacancy_timer(app)
    schedules.follow_workers(s)
    return has_gained


def successors(s: State) -> list[Release]:
    """Return, for each app whose current release has no worker, the release that would replace it."""
    found = (s.successor_of(app) for _, app in sorted(s.apps.items()))
    return [release for release in found if release is not None]


def due_successors(s: State) -> list[Release]:
    """Return the successors whose time has come."""
    return [release for release in successors(s) if s.apps[release.app].replaced_at <= s.meta.wall]


def due_candidates(s: State) -> list[App]:
    """Return the apps whose candidate has had no worker for so long that its runs should move."""
    return [app for _, app in sorted(s.apps.items()) if app.awaited_since and app.awaited_until <= s.meta.wall]


def promote(s: State, release: Release) -> None:
    """Make a release current because the current one has had no worker for too long."""
    _make_current(s, s.apps[release.app], release)
