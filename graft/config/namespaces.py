"""The settings of a namespace, which a member reads from its `[namespaces.NAME]` tables."""

# ruff: noqa: RUF009 - `setting` makes attrs fields

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from attrs import evolve, frozen

from graft.config.conversion import Violation, structure
from graft.config.fields import BYTES, Size, User, at_least, setting
from graft.namespaces import NAMESPACE


@frozen(kw_only=True)
class NamespaceSettings:
    """The keys of `[namespaces.NAME]`."""

    max_active_runs: int = setting(0, "Quota of unfinished runs. 0 means no limit.", check=at_least(0))
    max_stored_bytes: Size = setting(
        Size(0), "Quota of stored data, including files. 0 means no limit.", check=at_least(0, BYTES)
    )
    worker_user: User = setting(
        "", "User name or UID that runs the namespace's steps.", shown_default="`resources.worker_user`"
    )
    environment: Mapping[str, str] = setting(
        {}, "Environment variables for the namespace's steps. Give secrets as `env:NAME` or `file:PATH` references."
    )
    executors: tuple[str, ...] = setting(
        (), "The executors that steps may use, where `local` is the member itself. Empty allows all."
    )


def namespace_settings(tables: Mapping[str, Any]) -> dict[str, NamespaceSettings]:
    """Convert `Settings.namespaces` to records. Invalid tables, which loading has already rejected, are omitted."""
    records = {name: structure(table, NamespaceSettings)[0] for name, table in tables.items()}
    return {name: record for name, record in records.items() if record is not None}


def check_namespaces(tables: Mapping[str, Any]) -> Iterator[Violation]:
    for name, table in tables.items():
        path = ("namespaces", name)
        if not NAMESPACE.fullmatch(name):
            yield Violation(
                path, "expected a name of up to 32 lowercase letters, digits and `-`, starting with a letter"
            )
        record, violations = structure(table, NamespaceSettings)
        yield from (evolve(violation, path=(*path, *violation.path)) for violation in violations)
        for variable, value in record.environment.items() if record else ():
            if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", variable) or "\0" in value:
                yield Violation((*path, "environment", variable), "expected a variable name, and a value without NUL")
