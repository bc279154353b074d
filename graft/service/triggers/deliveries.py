"""A member's memory of the webhook deliveries that write nothing: rejections, duplicates and URL checks.

Anyone can send a delivery that is rejected, so none of this is replicated or stored. Its size depends only on the
deployed triggers. Equal deliveries share an entry, and a sender without the secret can produce fewer than `MAX_PAST`
different ones, so a flood cannot fill the list.
"""

from __future__ import annotations

from typing import Final

from attrs import Factory, define, evolve

from graft.api.deployments import DeploymentView, FiringView, TriggerView
from graft.engine.driver.host import Host
from graft.engine.registries.triggers import MAX_PAST, MAX_TEXT_LENGTH
from graft.service.triggers.firing import ActiveTrigger, Firing

REJECTED: Final = "rejected"
VERIFIED: Final = "verified"  # a URL check was answered


@define
class _Webhook:
    latest: list[FiringView] = Factory(list)  # newest first. Invariant: at most MAX_PAST per outcome
    rejected: int = 0
    problem: tuple[int, str] = (0, "")  # why the secret is unusable, after the number of the version that names it


class DeliveryLog:
    """The deliveries to one member's webhooks that are not among the replicated firings."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._webhooks: dict[str, _Webhook] = {}  # by `FLOW:NAME`

    def add(self, trigger: ActiveTrigger, firing: Firing, event: str = "") -> None:
        """List a delivery. Only one that is authenticated may have an `event`."""
        webhook, now = self._webhook(trigger), self._host.environment.clock.wall()
        new = FiringView(now, event, firing.outcome, firing.run_id, firing.reason[:MAX_TEXT_LENGTH])
        peers = [entry for entry in webhook.latest if entry.outcome == new.outcome]
        if equal := next((entry for entry in peers if (entry.event, entry.reason) == (event, new.reason)), None):
            webhook.latest.remove(equal)
            new = evolve(new, repeats=equal.repeats + 1)
        elif len(peers) == MAX_PAST:
            webhook.latest.remove(peers[-1])
        webhook.latest.insert(0, new)
        webhook.rejected += new.outcome == REJECTED

    def refuse(self, name: str, reason: str) -> None:
        """List a delivery that the listener has not passed on, if `name` (`FLOW:NAME`) is that of a webhook."""
        if name in self._host.engine.state.triggers:
            self.add(ActiveTrigger(self._host, name), Firing(REJECTED, reason=reason))

    def report(self, trigger: ActiveTrigger, problem: str) -> None:
        """Show why this member cannot use a webhook's secret, or clear that with ""."""
        self._webhook(trigger).problem = trigger.version.number, problem

    def _webhook(self, trigger: ActiveTrigger) -> _Webhook:
        if trigger.name not in self._webhooks:
            deployed = self._host.engine.state.triggers
            self._webhooks = {name: webhook for name, webhook in self._webhooks.items() if name in deployed}
        return self._webhooks.setdefault(trigger.name, _Webhook())

    def annotate(self, deployment: DeploymentView) -> DeploymentView:
        """Add this member's deliveries to the webhooks of a deployment, which has its stored name."""
        flow = deployment.summary

        def annotated(view: TriggerView) -> TriggerView:
            webhook = self._webhooks.get(f"{flow.name}:{view.name}") or _Webhook()
            version, problem = webhook.problem
            return evolve(
                view,
                problem=view.problem or (problem if version == flow.version else ""),
                member=self._host.member,
                rejected=webhook.rejected,
                deliveries=tuple(webhook.latest),
            )

        triggers = (annotated(view) if view.kind == "webhook" else view for view in deployment.triggers)
        return evolve(deployment, triggers=tuple(triggers))
