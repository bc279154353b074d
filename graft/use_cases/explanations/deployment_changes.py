"""The files of a deployed flow's versions, and comparison of two versions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import aclosing
from typing import Any, Final, Literal

from attrs import frozen

from graft.api.bundles import BundledFile, decode_manifest, split_base
from graft.api.deployments import Deploy, DeploymentView
from graft.api.protocol import RunReader
from graft.errors import UnknownFlow
from graft.plan.apps import split_app_base
from graft.plan.deployment import DeclaredSchedule
from graft.use_cases.explanations.plan_diff import diff_plans, diff_records
from graft.usercode.environments.declarations import BUNDLED
from graft.usercode.environments.flow_base import base_directory

MAX_SOURCE_BYTES: Final = 1 << 20

Subject = Literal["flow", "node", "schedule", "trigger", "retention", "file"]

HIDDEN: Final = "***"


@frozen
class FlowSource:
    """A file of a deployed version.

    Attributes:
        text: Its contents, or null if it is binary or larger than 1 MiB.
        files: The paths of all files of that version.
    """

    version: int
    path: str
    size: int
    text: str | None
    files: tuple[str, ...]


async def read_file(reader: RunReader, sha256: str) -> bytes:
    async with aclosing(reader.file(sha256)) as chunks:
        return b"".join([chunk async for chunk in chunks])


async def read_manifest(reader: RunReader, reference: str) -> dict[str, BundledFile]:
    """Return the files, by path, of the bundle that a base or a source refers to. An ordinary directory has none."""
    parts = split_base(reference)
    return {} if parts is None else {file.path: file for file in decode_manifest(await read_file(reader, parts[0]))}


async def read_source(reader: RunReader, deployment: DeploymentView, path: str = "") -> FlowSource:
    """Return a file of a version, by default its flow file. Raises UnknownFlow."""
    content = deployment.content
    manifest = await read_manifest(reader, content.source or content.base)
    files = {name: file for name, file in manifest.items() if not file.is_directory}
    file = files.get(path or content.source.partition("/")[2])
    if (release := split_app_base(content.base)) is not None:
        raise UnknownFlow(f"the code of {content.plan.name} is only on the workers of the app {release.app}")
    if file is None:
        missing = f"file {path[:80]}" if path else "stored flow file"
        raise UnknownFlow(f"version {deployment.number} of {content.plan.name} has no {missing}")
    text = _decode_text(await read_file(reader, file.sha256)) if file.size <= MAX_SOURCE_BYTES else None
    return FlowSource(deployment.number, file.path, file.size, text, tuple(files))


def _decode_text(data: bytes) -> str | None:
    try:
        return None if b"\0" in data else data.decode()
    except UnicodeDecodeError:
        return None


@frozen
class ChangedField:
    """A setting with its old and new value, each of which is null if it is not set."""

    key: str
    old: str | None
    new: str | None


@frozen
class VersionChange:
    """A difference between two versions. `name` is empty for the flow itself and for its retention policy."""

    subject: Subject
    name: str
    change: Literal["added", "removed", "changed"]
    fields: tuple[ChangedField, ...] = ()


async def version_changes(
    reader: RunReader, old: Deploy, new: Deploy, new_files: Mapping[str, BundledFile] | None = None
) -> list[VersionChange]:
    """List the differences between two versions. Pass `new_files` if those of `new` are not stored."""
    secrets = {param.name for version in (old, new) for param in version.plan.root.params if param.secret}
    changes = [
        VersionChange("node" if change.path else "flow", change.path, change.change, _fields(change.facts, secrets))
        for change in diff_plans(old.plan, new.plan)
    ]
    if _origin(old) != _origin(new):
        changes.append(VersionChange("flow", "", "changed", (ChangedField("files", _origin(old), _origin(new)),)))
    if new_files is None:
        new_files = await read_manifest(reader, new.source or new.base)
    before, after = _parts(old, await read_manifest(reader, old.source or old.base)), _parts(new, new_files)
    for subject in before:
        changes += _compare(subject, before[subject], after[subject], secrets)
    return changes


def _origin(version: Deploy) -> str:
    if (release := split_app_base(version.base)) is not None:
        return f"release {release.release} of the app {release.app}"
    return "bundled" if split_base(version.base) else base_directory(version.base)


def _parts(version: Deploy, files: Mapping[str, BundledFile]) -> dict[Subject, Mapping[str, Any]]:
    return {
        "schedule": {schedule.name: schedule for schedule in version.schedules},
        "trigger": {trigger.name: trigger for trigger in version.triggers},
        "retention": {"": version.retention},
        "file": {
            path: file for path, file in files.items() if f"{BUNDLED}/header." not in path
        },  # the flow file's copy
    }


def _compare(
    subject: Subject, old: Mapping[str, Any], new: Mapping[str, Any], secrets: set[str]
) -> Iterator[VersionChange]:
    for name in sorted({*old, *new}):
        if name not in old or name not in new:
            yield VersionChange(subject, name, "added" if name in new else "removed")
        elif old[name] != new[name]:
            facts = {} if subject == "file" else diff_records(old[name], new[name])
            yield VersionChange(subject, name, "changed", _fields(facts, secrets))


def _fields(facts: Mapping[str, tuple[str | None, str | None]], secrets: set[str]) -> tuple[ChangedField, ...]:
    """Convert changed settings, hiding the values of secret params."""
    hidden = {f"params.{name}{suffix}" for name in secrets for suffix in ("", ".default")}
    return tuple(
        ChangedField(key, old and HIDDEN, new and HIDDEN) if key in hidden else ChangedField(key, old, new)
        for key, (old, new) in facts.items()
    )


def schedule_warnings(old_names: Iterable[str], schedules: Iterable[DeclaredSchedule]) -> Iterator[str]:
    """Describe what replacing a flow's schedules could repeat. Any new one may be a removed one, renamed and edited."""
    before, after = set(old_names), {schedule.name for schedule in schedules}
    if removed := ", ".join(f"`{name}`" for name in sorted(before - after)):
        for name in sorted(after - before):
            yield (
                f"the schedule `{name}` does not know the runs of {removed}: `overlap` ignores them, and "
                "`graft backfill` would repeat their times; if this is a rename, keep the old name to avoid that"
            )


def replacement_warnings(current: DeploymentView, new: Deploy) -> Iterator[str]:
    """Describe the scheduled times and events that replacing the current version would lose or repeat."""
    yield from schedule_warnings((schedule.name for schedule in current.content.schedules), new.schedules)
    before, after = ({trigger.name: trigger for trigger in version.triggers} for version in (current.content, new))
    added = [trigger for name, trigger in after.items() if name not in before]
    for view in current.triggers:
        old, successor = before[view.name], after.get(view.name)
        if successor is not None and successor.subject == old.subject:
            continue
        if view.pending:
            yield f"the trigger `{old.name}` is removed or changed, which discards its pending events ({view.pending})"
        for name in (trigger.name for trigger in added if trigger.subject == old.subject):
            if old.kind == "webhook":
                yield f"the webhook `{name}` does not know the delivery ids of `{old.name}`, and has another path"
            elif old.kind == "file" and successor is not None:
                yield (
                    f"the trigger `{name}` will start runs for the files that `{old.name}` has already handled; "
                    f"to avoid that, give the trigger that is now called `{old.name}` a new name too"
                )
