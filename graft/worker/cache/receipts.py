"""Receipts, with which a command's next lookup need not search its text and derive its keys again.

That work is a function of the node, its values, some variables, and the answers of `graft.worker.cache.probes`. A
receipt memoizes it, and replaces nothing else: the entry is read from the cache as ever, and checked by the code of the
ordinary lookup. So a receipt has no rule of its own and cannot cause a miss. On any difference, or if a hit would have
to write a file, the ordinary lookup decides.

A receipt names paths, and any word of a variable or of `stdin` may be one. So it is encrypted, with a key that derives
from those very values and from the data directory's key, if there is one. It cannot be read once they have expired, and
one that was issued for other variables, or that a crash has damaged, simply fails to decrypt.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b
from itertools import starmap, takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
import trio

from graft.errors import StoreCorrupt
from graft.ids import KeyParts
from graft.plan import Node, Tree
from graft.plan.codec import encode_action
from graft.plan.spilled import INLINE_BYTES, value_blobs
from graft.security.keys.cipher import ID_BYTES, Cipher
from graft.utilities.caches import BoundedDict, cache_by_identity
from graft.version import __version__
from graft.worker.assignment import MAX_SOURCE_CHARS, Assignment, CacheHit, Outcome
from graft.worker.cache.command_files import local_entries
from graft.worker.cache.dependencies import as_file_uses
from graft.worker.cache.earlier_outputs import has_nothing_to_restore
from graft.worker.cache.embedded_values import find_changed_value
from graft.worker.cache.file_references import FileReference, normalize
from graft.worker.cache.footprint_recorder import FootprintRecorder, memory_of
from graft.worker.cache.inherited_variables import CREDENTIAL, counts
from graft.worker.cache.keys import RULES, CacheKey, Contents, Coverage, inherited_by
from graft.worker.cache.local_store import LocalStore
from graft.worker.cache.output_files import put_outputs_in_place
from graft.worker.cache.probes import encode_answer, recording, still_holds
from graft.worker.cache.project import SharedProject
from graft.worker.cache.record_check import (
    RecordCheck,
    adopt_result,
    environment_of_run,
    extent_of,
    is_still_valid,
    latest_result,
)
from graft.worker.cache.values import IGNORE_VARIABLE
from graft.worker.failures import StepFailure
from graft.worker.files.access import AbandonFlag
from graft.worker.files.batches import in_batch
from graft.worker.files.step_periods import start_recording_periods
from graft.worker.files.write_ledger import writer_of
from graft.worker.inputs import trees_of
from graft.worker.python.process_state import decode_environment

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt
    from graft.worker.cache.observed_commands import CommandObservation

MAX_UNUSED: Final = 10_000  # receipts of a flow that are kept although a process has not used them

_encode: Final = msgspec.msgpack.Encoder().encode
_UNENCODABLE: Final = (UnicodeError, OverflowError, TypeError)


class _Receipt(msgspec.Struct, array_like=True, gc=False):
    """The result of a command's search, and its consequences for a hit on one entry."""

    entry: bytes  # see `_identify`
    answers: tuple[bytes, ...]
    keys: dict[KeyParts, set[Coverage]]  # see `CommandObservation.keys`
    values: bytes  # see `CacheKey.digest_values`
    step_variables: tuple[str, ...]  # only their names
    search_path: str | None  # if the step sets PATH
    footprint: bytes
    present: set[str]  # the existing files of the footprint
    # Only an entry with a gap needs these.
    covered: Sequence[str] = ()
    targets: Sequence[tuple[str, str, bool]] = ()


_decode: Final = msgspec.msgpack.Decoder(_Receipt).decode
_Book = dict[bytes, tuple[tuple[str, ...], bytes]]
"""Encrypted receipts by their questions, each with the names of the variables on which it depends."""


class _Surroundings(NamedTuple):
    """The variables of some steps of a batch, and the entries that were found current with them."""

    initial: Mapping[str, str]
    current: Mapping[str, str]
    verified: set[tuple[str, bytes]]


class _Batch:
    """The shared state of the checks of sibling steps. All of them were ready before the first check began."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self.environment = environment
        self.began_ns = 0
        self.answers: set[bytes] = set()  # those that hold
        self.project = SharedProject()
        self._surroundings: dict[object, _Surroundings] = {}

    def surroundings(self, assignment: Assignment, receipt: _Receipt) -> _Surroundings:
        group = (receipt.step_variables, receipt.search_path)
        if group not in self._surroundings:
            initial = environment_of_run(assignment)
            variables = (inherited_by(assignment, receipt.step_variables, item) for item in (initial, self.environment))
            self._surroundings[group] = _Surroundings(next(variables), next(variables), set())
        return self._surroundings[group]


class _Candidate:
    """A step whose receipt has led to an entry. It stands in for the step's key (`CheckedKey`)."""

    def __init__(
        self, attempt: RunningAttempt, receipt: _Receipt, parts: KeyParts, cached: CacheHit, batch: _Batch
    ) -> None:
        self.attempt = attempt
        self.receipt = receipt
        self.cached = cached
        self._parts = parts
        self._batch = batch
        self._initial, self.variables, self._verified = batch.surroundings(attempt.assignment, receipt)
        self.contents: Contents = {}  # These would only refine the cause of a miss.
        self.created_ns = 0

    def variable(self, name: str) -> str:
        assert name == "PATH", "a receipt has no other value"
        return self._batch.environment.get(name, "") if self.receipt.search_path is None else self.receipt.search_path

    def digest_values(self) -> bytes:
        return self.receipt.values

    def covered_files(self) -> Iterable[str]:
        return self.receipt.covered

    def writes(self, file: str) -> bool:
        targets = self.receipt.targets
        return any(FileReference(Path(path), "output", pattern, deep).covers(file) for path, pattern, deep in targets)

    def is_current(self, abandoned: AbandonFlag) -> bool:
        """Return whether the search would repeat its keys, and the entry needs no repair. It blocks."""
        batch = self._batch
        self.created_ns = batch.began_ns = batch.began_ns or time.monotonic_ns()
        with suppress(OSError, UnicodeError):
            for answer in self.receipt.answers:
                if answer not in batch.answers:
                    if not still_holds(answer) or abandoned.is_set:  # Its digests would be meaningless.
                        return False
                    batch.answers.add(answer)
            if find_changed_value(self.attempt, self.cached.dependencies, self.variables):
                return False
            check = RecordCheck(self.attempt, self, abandoned, self._verified, batch.project)
            check.initial_variables = self._initial
            if check.are_inputs_current(self._parts, self.cached) and not check.changed_outputs:
                return has_nothing_to_restore(self.cached, check.roots[0]) and not abandoned.is_set
        return False


class Receipts:
    """The receipts of one flow in one directory. `assignment` is one of its steps."""

    def __init__(self, assignment: Assignment) -> None:
        self._store = LocalStore(assignment.workspace, "receipts")
        self._subject = (str(assignment.base), assignment.flow)
        self._secret = self._store.encryption_key()
        self._unused = self._store.read(self._subject, _Book) or {}
        self._used: _Book = {}
        self._has_changed = False
        self._batches = BoundedDict[object, _Batch](limit=64)  # the latest of each scope

    def save(self) -> None:
        """Write the receipts if any is new. It blocks."""
        if self._has_changed:
            self._store.write(self._subject, dict(list(self._unused.items())[-MAX_UNUSED:]) | self._used)

    async def check(self, attempts: Iterable[RunningAttempt], seconds: float = math.inf) -> list[Outcome]:
        """Return the hits of some steps of one scope, up to the first that its receipt does not prove to be one.

        Their inputs and their outputs may each take `seconds`.
        """
        candidates: list[_Candidate] = []
        batch = None
        for attempt in attempts:
            batch = batch or self._join_batch(attempt.assignment)
            if (candidate := self._find(attempt, batch)) is None:
                break
            candidates.append(candidate)
        if not candidates:
            return []
        current: list[_Candidate] = []
        abandoned = AbandonFlag()

        def check_inputs() -> None:
            with recording([], abandoned):
                current.extend(takewhile(lambda candidate: candidate.is_current(abandoned), candidates))

        with trio.move_on_after(seconds):
            await in_batch(check_inputs, abandoned)

        outcomes: list[Outcome] = []
        with trio.move_on_after(seconds), suppress(OSError, StepFailure):  # The ordinary lookup reports those.
            for candidate in current.copy():
                if (outcome := await _adopt(candidate)) is None:
                    break
                outcomes.append(outcome)
        if outcomes:
            first = current[0].attempt
            start_recording_periods(first.assignment)
            memory_of(first).known.add(file for hit in current[: len(outcomes)] for file in hit.receipt.present)
        return outcomes

    def _join_batch(self, assignment: Assignment) -> _Batch:
        scope = (assignment.run_id, assignment.token >> 32, *assignment.key[:2])
        batch = self._batches.get(scope)
        environment = decode_environment() | assignment.activation
        if batch is None or batch.began_ns or batch.environment != environment:
            batch = self._batches[scope] = _Batch(environment)
        return batch

    def _find(self, attempt: RunningAttempt, batch: _Batch) -> _Candidate | None:
        assignment = attempt.assignment
        try:
            question, name = self._question(attempt)
            if name in self._unused:
                self._used[name] = self._unused.pop(name)
            if name not in self._used:
                return None
            variables, encrypted = self._used[name]
            receipt = _decode(_cipher(question, variables, batch.environment, assignment).decrypt(encrypted))
        except (StepFailure, StoreCorrupt, msgspec.DecodeError, *_UNENCODABLE):
            return None

        assert assignment.recall is not None, "a cached step has a lookup"
        found: list[tuple[KeyParts, set[Coverage], CacheHit | None]] = []
        for key in receipt.keys.items():
            assignment.recall(key[0], lambda cached, key=key: found.append((*key, cached)))  # type: ignore[misc]
        latest = latest_result(found) if len(found) == len(receipt.keys) else None
        if latest is None or _identify(*latest) != receipt.entry:
            return None
        return _Candidate(attempt, receipt, *latest, batch)

    def _question(self, attempt: RunningAttempt) -> tuple[bytes, bytes]:
        """Return a secret digest of all that a search takes from its step, and a public one. Raises StepFailure."""
        assignment = attempt.assignment
        description, trees = _describe(assignment.node)
        values = [attempt.evaluate(tree) for tree in trees]
        place = (normalize(assignment.base), writer_of(assignment), "[" in assignment.path)
        secrets = (bool(assignment.hidden), [secret.ref for secret in assignment.secrets.values()])
        data = _encode((description, values, place, secrets, assignment.workspace.packages))
        digest = blake2b(data, key=self._secret).digest()
        return digest[:48], digest[48:]

    async def issue(
        self, attempt: RunningAttempt, key: CacheKey, observation: CommandObservation, parts: KeyParts, cached: CacheHit
    ) -> None:
        """Let the next lookup of a command skip its search. `cached` has just been reused or made under `parts`."""
        assignment = attempt.assignment
        command = key.command
        assert command is not None, "only a command has a receipt"
        if key.logs or key.reads_step_path or len(cached.value) > INLINE_BYTES or value_blobs(cached.value):
            return
        # Decrypting a receipt confirms a guess of its variables.
        if key.empty_patterns or any(CREDENTIAL.fullmatch(name.upper()) for name in command.inherited):
            return
        read = (name for name in command.code_variables if counts(name, is_named=False))
        variables = tuple(sorted(command.consulted.union(read).difference(key.step_variables)))

        answers = [*key.answers, *key.content_answers]
        recorder = FootprintRecorder(attempt)
        recorder.take_from_cache(key.contents, command, None)
        recorder.observed = tuple(as_file_uses(cached.dependencies))
        covered: list[str] = []
        targets: list[tuple[str, str, bool]] = []
        with suppress(OSError, StepFailure, *_UNENCODABLE), recording(answers, AbandonFlag()):
            footprint = await recorder.finish(Outcome("succeeded", cached.value))
            if extent_of(cached).left is not None:
                covered = await in_batch(key.covered_files, AbandonFlag())
                targets = [(str(item.path), item.pattern, item.includes_directories) for item in command.targets]
            keys = observation.keys()
            receipt = _Receipt(
                _identify(parts, cached),
                tuple(dict.fromkeys(starmap(encode_answer, answers))),
                keys,
                key.digest_values(),
                tuple(key.step_variables),
                key.variable("PATH") if "PATH" in key.step_variables else None,
                footprint,
                recorder.present,
                covered,
                targets,
            )
            data = _encode(receipt)
            if footprint and assignment.workspace.scratch not in data:  # Each run has another scratch directory.
                question, name = self._question(attempt)
                self._unused.pop(name, None)
                self._used[name] = (variables, _cipher(question, variables, key.environment, assignment).encrypt(data))
                self._has_changed = True


async def _adopt(candidate: _Candidate) -> Outcome | None:
    """Return the outcome of a step with current inputs, if its result and its declared outputs are valid too."""
    attempt = candidate.attempt
    cached = candidate.cached
    if not await is_still_valid(attempt, cached.value) or await put_outputs_in_place(attempt, None, cached, None):
        return None
    try:
        await adopt_result(attempt, cached.value)
    finally:
        await attempt.files.release_claim()  # noqa: ASYNC102 - it is shielded
    source = attempt.redact(cached.source)[:MAX_SOURCE_CHARS]
    footprint = candidate.receipt.footprint
    return Outcome("succeeded", cached.value, source=source, key_digest=cached.key_digest, footprint=footprint)


@cache_by_identity
def _describe(node: Node) -> tuple[bytes, list[Tree]]:
    """Return what a search takes from a node and from this release, and the expressions that it evaluates."""
    assert node.cache is not None, f"{node.name} has no cache"
    settings = (__version__, RULES, node.cache.key, bool(node.needs or node.layers))
    trees = [*trees_of(node), *(part for part in node.cache.key if isinstance(part, tuple))]
    return blake2b(encode_action(node.action) + ascii(settings).encode()).digest(), trees


def _cipher(question: bytes, variables: Iterable[str], environment: Mapping[str, str], step: Assignment) -> Cipher:
    """Return the cipher for the receipt of a question. Of the environment, only what the search has used counts."""
    search_path = local_entries(environment.get("PATH", ""), normalize(step.base))
    values = [environment.get(name) for name in (IGNORE_VARIABLE, *variables)]
    return Cipher({bytes(ID_BYTES): blake2b(_encode((search_path, values)), key=question, digest_size=32).digest()})


def _identify(parts: KeyParts, cached: CacheHit) -> bytes:
    """Return a digest of an entry's key, record and value. A retry may replace those under the same run and step."""
    return blake2b(_encode((parts, cached.dependencies, cached.value)), digest_size=16).digest()
