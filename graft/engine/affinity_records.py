"""Affinity rules as resolved for one step (`graft.engine.scheduler.affinity`)."""

from __future__ import annotations

from typing import Literal, NamedTuple, Protocol


class Located(Protocol):
    """The fields of a member that affinity rules depend on."""

    id: str
    zone: str


class Constraint(NamedTuple):
    """A member or zone to use or avoid. `unknown` admits no member."""

    kind: Literal["same_as", "apart_from", "zone", "unknown"]
    value: str
    anchor: str

    def admits(self, member: Located) -> bool:
        if self.kind == "zone":
            return member.zone == self.value
        return self.kind != "unknown" and (member.id == self.value) == (self.kind == "same_as")

    def describe(self) -> str:
        if self.kind == "unknown":
            return f"to know where `{self.anchor}` ran"
        prefix = {"same_as": "member", "apart_from": "a member other than", "zone": "zone"}[self.kind]
        return f"{prefix} {self.value}, where `{self.anchor}` ran"


class Spread(NamedTuple):
    """A set of steps to distribute evenly over *domains*: members or zones. `scope` stores their counts."""

    run: int
    scope: int
    name: str
    over: str

    def domain_of(self, member: Located) -> str:
        return member.zone if self.over == "zones" else member.id

    def describe(self) -> str:
        return f"an even spread over {self.over}"


class Rules(NamedTuple):
    """The required or the preferred rules of a step."""

    constraints: tuple[Constraint, ...] = ()
    spreads: tuple[Spread, ...] = ()

    def admits(self, member: Located) -> bool:
        return all(constraint.admits(member) for constraint in self.constraints)

    def describe(self) -> str:
        return ", and ".join(
            [rule.describe() for rule in self.constraints] + [rule.describe() for rule in self.spreads]
        )


class Binding(NamedTuple):
    """A step's resolved rules. Once it starts, `domains` holds its domain in each of the `spreads`."""

    required: Rules = Rules()
    preferred: Rules = Rules()
    domains: tuple[str, ...] = ()

    @property
    def spreads(self) -> tuple[Spread, ...]:
        return self.required.spreads + self.preferred.spreads

    def describe(self) -> str:
        parts = (("requires", self.required), ("prefers", self.preferred))
        return "; ".join(f"affinity {verb} {rules.describe()}" for verb, rules in parts if any(rules))
