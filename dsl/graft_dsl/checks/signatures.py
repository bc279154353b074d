"""Memoized lookup of Python signatures."""

from __future__ import annotations

from attrs import define, field

from graft.plan.signature import Signature, SignatureResolver


@define(eq=False)
class Signatures:
    """A cache in front of a `SignatureResolver`."""

    resolver: SignatureResolver | None
    base: str
    _cache: dict[str, Signature | str] = field(factory=dict, init=False)

    def lookup(self, target: str) -> Signature | str | None:
        """Return the target's signature, an error message, or None if there is no resolver."""
        if self.resolver is None:
            return None
        if target not in self._cache:
            try:
                self._cache[target] = self.resolver(target, self.base)
            except LookupError as error:
                self._cache[target] = str(error.args[0] if error.args else error)
        return self._cache[target]
