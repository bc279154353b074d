"""Starts that are made in a transaction of the outbox's database, while another database is in one too.

The row is written at the call, as always. Just before its transaction commits, it is deleted if a block of another
database around the call has rolled back. If such a block is still open, the row stays and Graft warns: waiting for that
commit would lose the start if the process died in between, which the outbox is there to prevent.

Writing the row from the other database's `on_commit` was rejected. Django does not record which of two connections'
blocks is the inner one, and has no callback for a savepoint, which is all that an inner block is if both databases have
`ATOMIC_REQUESTS`. Nor does it have one before a commit, so the connection's method is wrapped until that commit.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import atomic

from graft.usercode.start_warnings import warn_of_outer_transaction


class _Block:
    """The `atomic` blocks of another database around a start, as a callback that Django drops if one rolls back."""

    def __init__(self, wrapper: BaseDatabaseWrapper) -> None:
        self.wrapper = wrapper
        self.has_committed = False
        # Without autocommit, callbacks do not follow the commits.
        self.is_followed = wrapper.in_atomic_block and wrapper.commit_on_exit
        if not self.is_followed:
            return
        wrapper.on_commit(self)
        # Django skips the callbacks after one that raises, which would look like a rollback. A `TestCase` relies on
        # their positions, but never commits.
        if not wrapper.atomic_blocks[0]._from_testcase:
            wrapper.run_on_commit.insert(0, wrapper.run_on_commit.pop())

    def __call__(self) -> None:
        self.has_committed = True

    @property
    def may_roll_back(self) -> bool:
        return not self.is_followed or (not self.has_committed and _has_own_blocks(self.wrapper))


class DependentStart:
    """A start that is withdrawn if a block of another database rolls back before the outbox's transaction commits.

    Args:
        others: The other connections that are in a transaction.
        site: The file and line of the call, for the warning.
        flow: The name of what it starts.
    """

    def __init__(self, others: Sequence[BaseDatabaseWrapper], site: str, flow: str) -> None:
        self.is_withdrawn = False
        self._others = others
        self._site = site
        self._flow = flow
        self._blocks: list[_Block] = []  # empty again once the start is decided
        self._withdraw: Callable[[], object] = lambda: None

    def watch(self, outbox: BaseDatabaseWrapper, withdraw: Callable[[], object] = lambda: None) -> None:
        """Decide the start when `outbox` commits. `withdraw` is called inside that transaction."""
        if not self._others:
            return
        if outbox.get_autocommit():  # The row has committed already.
            warn_of_outer_transaction(self._site, self._flow, self._others[0].alias)
            return
        self._blocks = [_Block(wrapper) for wrapper in self._others]
        self._withdraw = withdraw
        # Without autocommit, Django accepts a callback only inside a block.
        with atomic(outbox.alias, savepoint=False):
            outbox.on_commit(self)
        # In a `TestCase`, the outermost block of the tested code is a savepoint.
        is_tested = any(block._from_testcase for block in outbox.atomic_blocks)
        method = "savepoint_commit" if is_tested else "commit"
        if not isinstance(getattr(outbox, method), _BeforeCommit):
            setattr(outbox, method, _BeforeCommit(outbox, method))

    def __call__(self) -> None:
        """Do nothing. This is among the outbox's callbacks only so that Django forgets it with its row."""

    def decide(self, pending_callbacks: Callable[[BaseDatabaseWrapper], set[int]]) -> None:
        """Withdraw the start, or keep it for good."""
        for block in self._blocks:
            if block.is_followed and not block.has_committed and id(block) not in pending_callbacks(block.wrapper):
                self._withdraw()
                self.is_withdrawn = True
                break
        for block in self._blocks:
            if block.may_roll_back and not self.is_withdrawn:
                warn_of_outer_transaction(self._site, self._flow, block.wrapper.alias)
        self._blocks = []


def decide_starts(outbox: BaseDatabaseWrapper) -> None:
    """Decide the starts of a transaction that is about to commit, or that a test treats as committed."""

    @cache
    def pending_callbacks(wrapper: BaseDatabaseWrapper) -> set[int]:
        return {id(callback) for _, callback, _ in wrapper.run_on_commit}

    for _, callback, _ in outbox.run_on_commit:
        if isinstance(callback, DependentStart):
            callback.decide(pending_callbacks)


class _BeforeCommit:
    """A replacement for a method of one connection, which removes itself when the outermost block commits."""

    def __init__(self, wrapper: BaseDatabaseWrapper, name: str) -> None:
        self._wrapper = wrapper
        self._name = name
        self._method = getattr(wrapper, name)
        self._was_replaced = name in vars(wrapper)  # by something else, such as a test's mock

    def __call__(self, *args: Any) -> None:
        if not _has_own_blocks(self._wrapper):
            decide_starts(self._wrapper)
            if self._was_replaced:
                setattr(self._wrapper, self._name, self._method)
            else:
                delattr(self._wrapper, self._name)
        self._method(*args)


def _has_own_blocks(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether a connection is inside an `atomic` block other than those of a `TestCase`."""
    return not all(block._from_testcase for block in wrapper.atomic_blocks)
