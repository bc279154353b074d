"""Expansion of `include` and `use`.

Both are applied to the raw document. Merged keys keep their original locations for diagnostics.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

import msgspec
from attrs import define, field

from graft_dsl.diagnostics import At, DiagnosticReport
from graft_dsl.grammar.keys import TOP_LEVEL_KEYS
from graft_dsl.reader.files import ProjectBoundary, check_readable, read_source
from graft_dsl.reader.values import INVALID, ValueReader
from graft_dsl.suggest import format_names, quoted
from graft_dsl.toml.document import parse_document
from graft_dsl.toml.locations import DocumentSource, TomlSource

SHARED: Final = ("templates", "defaults", "params", "resources", "secrets")
MAX_INCLUDES: Final = 100  # files

Document = dict[str, Any]


class IncludedFile(msgspec.Struct, frozen=True, eq=False):
    """An included file. `document` is None if it is not valid TOML."""

    source: TomlSource
    report: DiagnosticReport
    document: Document | None


@define(eq=False)
class Includes:
    """The include resolver for one flow.

    `read` caches files by real path across the plan, so that each file's diagnostics are reported once.
    """

    reports: list[DiagnosticReport]
    read: dict[str, IncludedFile]
    source: DocumentSource
    report: DiagnosticReport
    base: Path
    border: ProjectBoundary | None = None
    _seen: set[str] = field(factory=set, init=False)

    def merged_into(self, document: Document) -> Document:
        """Merge the included files into `document`. Later includes override earlier ones; the flow overrides all."""
        merged = {key: value for key, value in document.items() if key != "include"}
        if "include" in document:
            self._include(merged, document["include"], self.source, self.report, self.base)
        return merged

    def _include(
        self, into: Document, names: Any, source: DocumentSource, report: DiagnosticReport, base: Path
    ) -> None:
        values = ValueReader(report)
        read = values.read(TOP_LEVEL_KEYS["include"].shape, names, ("include",))
        for index, name in reversed(list(enumerate([] if read is INVALID else read))):
            path, at = base / name, ("include", index)
            real = os.path.realpath(path) if "\0" not in name else name
            if real in self._seen:
                continue
            self._seen.add(real)
            if self.border is not None and self.border.rejects(name, base, at, report):
                continue
            if problem := check_readable(path):
                report.error("GR401", problem[1], at, expected="a flow file path relative to this file")
            elif len(self._seen) > MAX_INCLUDES:
                report.error("GR403", "too many files are included", at, expected=f"at most {MAX_INCLUDES}")
                return
            else:
                if real not in self.read:
                    shown = os.path.normpath(os.path.join(os.path.dirname(source.name), name))
                    self.read[real] = self._load(path, shown)
                self._merge(into, self.read[real], path.parent)

    def _load(self, path: Path, name: str) -> IncludedFile:
        source, report = read_source(path, name)
        self.reports.append(report)
        document = None if report.errors else parse_document(source, report)
        for key in (document or {}).keys() - TOP_LEVEL_KEYS.keys():
            ValueReader(report).report_unknown_key(key, TOP_LEVEL_KEYS, (key,), "at the top level")
        return IncludedFile(source, report, document)

    def _merge(self, into: Document, file: IncludedFile, base: Path) -> None:
        source, document = file.source, file.document
        if document is None:
            return
        for section in SHARED:
            if isinstance(document.get(section), dict) and isinstance(into.get(section, {}), dict):
                into[section] = dict(into.get(section, {}))  # do not mutate the original
                merge_missing(into[section], document[section], self.source, (section,), source, (section,))
        if "include" in document:
            self._include(into, document["include"], source, file.report, base)


def param_names(path: Path) -> tuple[str, ...] | None:
    """Return a flow file's param names in order, including imported ones, or None if it is unreadable."""
    if check_readable(path):
        return None
    source, report = read_source(path, str(path))
    document = None if report.errors else parse_document(source, report)
    if document is None:
        return None
    params = Includes([], {}, source, report, path.parent).merged_into(document).get("params", {})
    return tuple(params) if isinstance(params, dict) else None


def merge_missing(
    own: Document, other: Document, source: DocumentSource, at: At, other_source: DocumentSource, other_at: At
) -> None:
    """Recursively copy the keys missing from `own` out of `other`, recording their origin."""
    for key, value in other.items():
        if key not in own:
            own[key] = value
            source.borrowed[(*at, key)] = (other_source, (*other_at, key))
        elif isinstance(own[key], dict) and isinstance(value, dict):
            own[key] = dict(own[key])
            merge_missing(own[key], value, source, (*at, key), other_source, (*other_at, key))
            if key == "services" and _is_node(at):
                # Services start in order, which overriding one of them must not change.
                own[key] = value | own[key]


def _is_node(at: At) -> bool:
    """Return whether a path leads to a node or a template, or to its undo or check."""
    if len(at) < 2 or at[0] not in ("nodes", "finally", "templates"):
        return False
    return set(at[2:]) <= {"undo", "check"} or _is_node(at[2:])


def apply_template(
    table: Document, templates: Any, source: DocumentSource, report: DiagnosticReport, at: At
) -> Document:
    """Merge a node's template into its keys. If the template is invalid, report it and return `table`."""
    name, known = table["use"], templates if isinstance(templates, dict) else {}
    merged = {key: value for key, value in table.items() if key != "use"}
    template = known.get(name) if isinstance(name, str) else None
    if template is None:
        guess = report.closest(name, known) if isinstance(name, str) else None
        report.error(
            "GR217",
            f"unknown template {quoted(name)}" if isinstance(name, str) else "`use` must be a template name",
            (*at, "use"),
            expected=f"one of {format_names(known, limit=10)}" if known else "a table `[templates.NAME]`",
            suggestion=guess and f'use = "{guess}"',
        )
        return table
    if not isinstance(template, dict) or "use" in template:
        report.error(
            "GR217",
            f"the template {quoted(name)} {'uses another one' if isinstance(template, dict) else 'is not a table'}",
            ("templates", name),
            part="key",
            expected="a table of node keys",
            suggestion="a template cannot have `use`: copy the keys" if isinstance(template, dict) else None,
        )
        return table
    merge_missing(merged, template, source, at, source, ("templates", name))
    return merged
