"""The answers of `graft.patched` in one execution.

The journal records each answer, whether True or False, so it does not matter where later code first asks. A name
without a record is True only if no activation has acted on the current event, since that would have been code which did
not ask. An answer travels with the first activation that follows it, so no call that depends on it is recorded earlier.

The answers arrive in the header of every page. As entries they would come too late, because an entry follows the event
during which the function has asked.
"""

from __future__ import annotations

from typing import Final

from graft.plan.calls import LAST_POSITION, MAX_PATCHES, VERSION_PATCHES, JournalPage, Patch

SHIELDS: Final = "graft:shields"


class Patches:
    """The names that the function has asked about, and what its journal says about them."""

    def __init__(self, page: JournalPage) -> None:
        # The answers that the function has received, by name. They never change.
        self._given: dict[str, Patch] = {}
        self.update(page)

    def update(self, page: JournalPage) -> None:
        """Take over the header of the latest page."""
        self._recorded = page.patches
        self._handled = max(page.seen, page.handled)
        # The steps that a retry keeps are no reason to interrupt a shield.
        self._acted_at = page.seen if page.handled == LAST_POSITION else self._handled

    def count_with(self, name: str) -> int:
        """Return the number of names that the history would have with this one, or 0 if it has that already."""
        if name in self._given or name in self._recorded:
            return 0
        return len(self._given.keys() | self._recorded.keys()) + 1

    def answer(self, name: str, position: int) -> bool:
        """Return the answer for a name that the function asks about at a position."""
        if name not in self._given:
            is_patched = self._recorded.get(name, position > self._handled)
            self._given[name] = Patch(name, is_patched, position)
        return self._given[name].is_patched

    def shields_hold(self, position: int) -> bool:
        """Return False if an older worker has already let a relayed cancellation through a shield.

        An app's worker of version 0.6 or earlier runs every later history by the rules of version 1. So the first
        cancellation that a shield holds is recorded like a patch, and a replay without that record does not hold it.
        """
        return self._is_first_to_act(SHIELDS, position)

    def follows_version_3(self, position: int) -> bool:
        """Return False if an older worker has already run this history where version 3 differs."""
        return self.count_with(VERSION_PATCHES[3]) <= MAX_PATCHES and self.answer(VERSION_PATCHES[3], position)

    def follows_version_4(self, position: int) -> bool:
        """Return False if an older worker has already run this history where version 4 differs."""
        return self._is_first_to_act(VERSION_PATCHES[4], position)

    def _is_first_to_act(self, name: str, position: int) -> bool:
        if self.count_with(name) > MAX_PATCHES:
            return False
        is_patched = self._recorded.get(name, position > self._acted_at)
        return self._given.setdefault(name, Patch(name, is_patched, position)).is_patched

    def has_declined(self, name: str) -> bool:
        """Return whether the answer for a name has been False in this execution."""
        return name in self._given and not self._given[name].is_patched

    def agree_with(self, page: JournalPage) -> bool:
        """Return False if another execution has recorded something that contradicts an answer of this one."""
        for patch in self._given.values():
            if patch.name in page.patches:
                if page.patches[patch.name] != patch.is_patched:
                    return False
            elif patch.is_patched and patch.position <= max(page.seen, page.handled):
                return False
        return True

    def unrecorded(self) -> tuple[Patch, ...]:
        """Return the answers that the journal does not have yet."""
        return tuple(patch for patch in self._given.values() if patch.name not in self._recorded)

    def unpatched(self) -> tuple[str, ...]:
        """Return the names for which the function has received False."""
        names = (patch.name for patch in self._given.values() if not patch.is_patched)
        return tuple(name for name in names if name not in (SHIELDS, *VERSION_PATCHES.values()))
