"""The classes of an exception as its flow first saw them, which a replay must see again.

An exception whose class the flow cannot import is rebuilt with a substitute. That is harmless only if the flow never
could name the class. Otherwise its `except` clause would no longer match, and the run would silently take another
branch. The same holds if the class has other bases now. Only the flow's process knows what it can import, so the first
delivery records that, like a converted message (`graft.async_flows.values.conversions`).
"""

from __future__ import annotations

import msgspec

from graft.plan.tags import Body
from graft.values import CodecError, Decoder
from graft.values.class_descriptions import description_of, loss_of
from graft.values.classes import class_name, qualified_name, rebuilt_classes, sent_with
from graft.values.decoding import missing_class
from graft.values.record_codecs import ClassChanged


class _Record(msgspec.Struct, omit_defaults=True):
    # For each class of the graph, the references to those of it and its ancestors that the flow could import.
    lineages: list[list[str]]
    # True if an attribute of a cause became a placeholder, because its class was missing.
    has_placeholders: bool = False


class SeenClasses:
    """The check of one delivery of an exception. Its methods raise CodecError.

    Args:
        decoder: The decoder of the flow's values.
        recorded: The `record` of the first delivery, or None if there is none.
        needs_classes: Whether a missing class is an error even without a record. The tasks of an app run next to its
            flows, so the release that raised an exception could also have caught it.
    """

    def __init__(self, decoder: Decoder, recorded: object = None, *, needs_classes: bool = False) -> None:
        self._decoder = decoder
        self._recorded = None if recorded is None else msgspec.convert(recorded, _Record)
        self._needs_classes = needs_classes
        self._classes: list[tuple[str, type]] = []
        self._has_placeholders = False

    def note_class(self, identity: Body, cls: type, *, is_substitute: bool) -> None:
        """Check the class that was chosen for the next one of the graph."""
        reference = identity["type"]
        if self._recorded is not None:
            self._compare(reference, cls, self._recorded.lineages[len(self._classes)])
        elif self._needs_classes and is_substitute and "<locals>" not in reference:
            raise missing_class(reference)
        self._classes.append((reference, cls))

    def note_placeholder(self, problem: CodecError) -> None:
        """Check that a value may be replaced with a placeholder, or else raise the reason why it is missing."""
        if self._needs_classes or (self._recorded is not None and not self._recorded.has_placeholders):
            raise problem
        self._has_placeholders = True

    @property
    def has_classes(self) -> bool:
        """True once an exception has been rebuilt from a graph."""
        return bool(self._classes)

    def record(self) -> object:
        """Return the JSON that later deliveries are checked against."""
        lineages = []
        for reference, cls in self._classes:
            # The class may have been found through an alias, which an earlier version of the code has too.
            lineages.append([reference if base is cls else qualified_name(base) for base in self._importable(cls)])
        return msgspec.to_builtins(_Record(lineages, self._has_placeholders))

    def _compare(self, reference: str, cls: type, lineage: list[str]) -> None:
        earlier = list(map(self._find, lineage))
        for base in earlier:
            if not issubclass(cls, base):
                raise _changed_bases(cls, f"no longer derives from `{class_name(base)}`")
        # A substitute gains ancestors if a library is installed, which code that ran without it cannot have named.
        if reference in lineage:
            for base in self._importable(cls):
                if base not in earlier:
                    raise _changed_bases(cls, f"now derives from `{class_name(base)}`")

    def _find(self, reference: str) -> type:
        try:
            cls: type = self._decoder.find_class(reference, BaseException)
        except (ImportError, LookupError, TypeError) as error:
            raise missing_class(reference, error) from None
        return cls

    def _importable(self, cls: type) -> list[type]:
        """Return the exception classes among a class and its ancestors that a new process would find by name."""
        return [base for base in cls.__mro__ if issubclass(base, BaseException) and self._is_importable(base)]

    def _is_importable(self, cls: type) -> bool:
        if cls in rebuilt_classes or cls in sent_with or description_of(cls) or loss_of(cls):
            return False
        return self._decoder.can_import(cls.__module__)


def _changed_bases(cls: type, change: str) -> CodecError:
    message = f"cannot restore a stored `{class_name(cls)}`: it {change}, so other `except` clauses may match it"
    return ClassChanged(message, hint="keep its base classes while runs need it, and raise a new class instead")
