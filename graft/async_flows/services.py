"""The interface from an async flow to its process, implemented in `graft.worker.python.flow_coroutine`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from attrs import frozen

from graft.async_flows.specs import StartableFlow, StepSpec
from graft.plan import Plan
from graft.plan.calls import ParamHistory
from graft.values import Decoder
from graft.values.encoding import Substitute
from graft_dsl.python.steps import FlowFunction

if TYPE_CHECKING:
    from graft.storage.blobs.payloads import BlobPayloads


@frozen
class StartedFlow:
    """A compiled flow of which an async flow starts runs."""

    plan: Plan
    # These three become the `plan`, the `base` and the `retention` of a `PeerAction`.
    encoded: str
    base: str
    retention: tuple[int, int] | None
    # Converts the stored outputs of a run as `Run.result` does, given the flow's function unless it is a file.
    restore_result: Callable[[FlowFunction | None, Any, Decoder], Any]


class Services(Protocol):
    """The operations that depend on the run, or that do I/O. They act for the attempt that is running the coroutine."""

    release: str
    """The release of the app whose code is running, or "" outside an app."""

    @property
    def payloads(self) -> BlobPayloads | None:
        """The store for values that are kept outside the history. A simulation has none."""

    @property
    def refuses_large_maps(self) -> bool:
        """True if the run is strict (`Meta.is_strict`), and no other flow in it has called this one."""

    def new_seed(self) -> int:
        """Return the random seed for a history that has none yet."""

    def bind_params(self, passed: dict[str, Any], histories: dict[str, ParamHistory] | None) -> dict[str, Any]:
        """Return the arguments that the plan has for the flow's function. Raises Diverged if one would be lost.

        `passed` has the stored values that override them, and `histories` is the `PageEntry.params`.
        """

    def find_target(self, target: str) -> object:
        """Return what the target of a recorded call names now, or None."""

    def secret_param(self, value: object) -> str | None:
        """Return the name of the secret param that has this value, if one does."""

    def has_secret(self, data: bytes) -> bool:
        """Return whether JSON contains one of the run's secrets."""

    def redact(self, data: bytes) -> bytes:
        """Return JSON in which the run's secrets are masked."""

    def encode(self, value: object, allows_pickle: bool, substitute: Substitute) -> Any:
        """Return the exact stored form of a value. Raises CodecError."""

    def encode_and_discard(self, value: object, substitute: Substitute) -> None:
        """Pass the tags of a value to `substitute` as `encode` would, but store nothing."""

    def pack(self, table: dict[str, Any]) -> bytes:
        """Return a table of stored values as JSON of a size that can be recorded. Raises GraftError."""

    def load(self, stored: Any) -> Any:
        """Return a stored value without references to spilled values."""

    def decoder(self, allows_pickle: bool) -> Decoder:
        """Return the decoder for the values that the flow receives."""

    def template(self, spec: StepSpec) -> bytes:
        """Compile a step to its template. Raises GraftError."""

    def started_flow(self, flow: StartableFlow) -> StartedFlow:
        """Compile a flow object or a flow file for a new run. Raises UsageError."""

    def set_replaying(self, is_replaying: bool) -> None:
        """Discard the flow's output, or stop doing so."""

    def warn(self, text: str) -> None:
        """Write a warning to the flow's log, unless its output is being discarded."""

    def warn_about_site(self, site: str, text: str) -> None:
        """Like `warn`, but only once for a `site`, which names a kind of problem and its line."""
