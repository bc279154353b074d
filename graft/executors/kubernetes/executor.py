"""Submission, polling and cancellation of Kubernetes Jobs.

Statuses always come from fresh lists. A watch only shortens the wait before the next list, so one that expires or goes
silent cannot hide a change.

Cancelling sets the Job's deadline to zero rather than deleting it. The Job controller then stops the Pod, and the
failed Job remains as proof for whichever process polls next. It also blocks a late submission of the same key.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import aclosing, asynccontextmanager, suppress
from datetime import UTC, datetime
from http import HTTPStatus

import trio
from attrs import evolve

from graft.errors import InvalidConfig
from graft.executors.context import ExecutorContext
from graft.executors.interface import Job, JobRejected, JobStatus, Unavailable, parsing
from graft.executors.kubernetes import manifests
from graft.executors.kubernetes.client import RESPONSE, ApiClient, ApiError
from graft.executors.kubernetes.kubeconfig import Connection, find_connection
from graft.executors.kubernetes.manifests import KEY_LABEL, OWNER_LABEL, Object
from graft.executors.kubernetes.settings import Settings
from graft.executors.kubernetes.status import (
    is_over_quota,
    is_starting,
    latest_warnings,
    status_from_job,
    status_from_pods,
)
from graft.plan.error_types import JOB_FAILED

REFUSAL_CODES = frozenset({400, 403, 404, 413, 422})
KEYS_PER_SELECTOR = 50  # keeps URLs short enough for proxies


def check(settings: Settings, context: ExecutorContext) -> None:
    """Raise InvalidConfig unless there is a job store, and the kubeconfig and pod template are usable."""
    if not context.store:
        hint = f"set `store` in `[executors.{context.name}]` to a bucket, or to a directory that the Pods mount"
        raise InvalidConfig(f"the executor `{context.name}` has no job store", hint=hint)
    _read_files(settings, context)


@asynccontextmanager
async def open_executor(settings: Settings, context: ExecutorContext) -> AsyncIterator[KubernetesExecutor]:
    """Yield an executor that connects on first use. Raises InvalidConfig."""
    connection, template = await trio.to_thread.run_sync(_read_files, settings, context)
    async with aclosing(ApiClient(connection, context.environ)) as client:
        yield KubernetesExecutor(client, settings, template, context.stop_grace_seconds)


def _read_files(settings: Settings, context: ExecutorContext) -> tuple[Connection, Object]:
    kubeconfig, template = (
        context.base / os.path.expanduser(name) if name else None
        for name in (settings.kubeconfig, settings.pod_template)
    )
    connection = find_connection(kubeconfig, settings.context, context.environ)
    namespace = settings.namespace or connection.namespace
    return evolve(connection, namespace=namespace), manifests.load_pod_template(template) if template else {}


class KubernetesExecutor:
    """An `Executor` that names each Job after its key."""

    default_python = "python3"  # the path of Graft's own interpreter means nothing in an image
    poll_seconds = 0.5

    def __init__(self, client: ApiClient, settings: Settings, template: Object, grace_seconds: float) -> None:
        self._client = client
        self._settings = settings
        self._template = template
        self._grace_seconds = grace_seconds
        self._versions: dict[str, str] = {}  # by owner: the resourceVersion of the latest list of Jobs
        self._observed: set[str] = set()  # keys that have been listed, so that their absence means deletion

    async def submit(self, job: Job) -> None:
        self._observed.discard(job.key)
        created = await self._create_or_adopt(job)
        with parsing(RESPONSE):
            if not manifests.is_on_hold(created):
                return
        try:
            await self._create_secret(job, created)
            await self._client.request("PATCH", f"jobs/{job.key}", manifests.RELEASE_PATCH)
        except ApiError as error:
            if not _is_refusal(error):
                raise
            await self.clean_up(job.owner, [job.key])  # noqa: ASYNC120 - a retry gets the same error
            raise JobRejected(str(error)) from error

    async def watch(self, owner: str, keys: Collection[str], wait_seconds: float) -> Mapping[str, JobStatus]:
        with trio.move_on_after(wait_seconds):
            await trio.sleep(self.poll_seconds)  # bounds the rate of lists, however often Jobs change
            if version := self._versions.get(owner):
                try:
                    await self._client.wait_for_event("jobs", labelSelector=_owned_by(owner), resourceVersion=version)
                except Unavailable:
                    await trio.sleep_forever()
        jobs, pods = await self._list(owner)
        with parsing(RESPONSE):
            events: list[Object] = []
            if any(key in jobs and key not in pods for key in keys):
                events += await self._events("involvedObject.kind=Job,reason=FailedCreate")
            if starting := {pod["metadata"]["uid"] for key in keys for pod in pods.get(key, ()) if is_starting(pod)}:
                events += await self._pod_events(starting)
            return self._statuses(keys, jobs, pods, latest_warnings(events))

    def _statuses(
        self, keys: Collection[str], jobs: dict[str, Object], pods: dict[str, list[Object]], warnings: dict[str, Object]
    ) -> dict[str, JobStatus]:
        statuses, now = {}, datetime.now(UTC)
        for key in keys:
            if key in pods:
                status = status_from_pods(pods[key], jobs.get(key), warnings, now)
            elif key in jobs and not manifests.is_on_hold(jobs[key]):
                status = status_from_job(jobs[key], warnings.get(jobs[key]["metadata"]["uid"], {}).get("message", ""))
            elif key in self._observed and key not in jobs:
                status = JobStatus("finished", reason="the Job and its Pod were deleted", error_type=JOB_FAILED)
            else:
                continue  # omitting a Job that is on hold gets it submitted again, which releases it
            statuses[key] = evolve(status, job_id=f"{self._client.namespace}/{key}")
        self._observed.update(statuses)
        return statuses

    async def cancel(self, owner: str, keys: Collection[str]) -> None:
        missing = []
        for key in keys:
            try:
                await self._client.request("PATCH", f"jobs/{key}", manifests.CANCEL_PATCH)
            except ApiError as error:
                if error.code != HTTPStatus.NOT_FOUND:
                    raise
                missing.append(key)
        for selector in _selectors(owner, missing):  # deleting a Job can orphan its Pod
            deleted = await self._client.request("DELETE", "pods", labelSelector=selector)
            with parsing(RESPONSE):
                self._observed.update(_key(pod) for pod in deleted.get("items") or ())

    async def reattach(self, owner: str) -> Collection[str]:
        jobs, pods = await self._list(owner)
        return jobs.keys() | pods.keys()

    async def clean_up(self, owner: str, keys: Collection[str]) -> None:
        for selector in _selectors(owner, keys):
            for resource in ("jobs", "pods"):  # the default policy for Jobs would orphan their Secrets
                await self._client.request("DELETE", resource, labelSelector=selector, propagationPolicy="Background")
        self._observed.difference_update(keys)

    async def _create_or_adopt(self, job: Job) -> Object:
        manifest = manifests.job_manifest(job, self._settings, self._template, self._grace_seconds)
        try:
            return await self._client.request("POST", "jobs", manifest, fieldValidation="Strict")
        except ApiError as error:
            if error.code not in {HTTPStatus.CONFLICT, *REFUSAL_CODES}:
                raise
            # Admission runs before the check for a duplicate name, so even a refused Job may exist.
            if existing := await self._find_job(job):  # noqa: ASYNC120 - a retry gets the same error
                return existing
            if _is_refusal(error) or error.already_exists:
                raise JobRejected(str(error)) from error
            raise

    async def _find_job(self, job: Job) -> Object | None:
        [selector] = _selectors(job.owner, [job.key])
        try:
            jobs, _ = await self._client.list_items("jobs", labelSelector=selector)
        except ApiError as error:
            if _is_refusal(error):
                return None
            raise
        return next(iter(jobs), None)

    async def _create_secret(self, job: Job, created: Object) -> None:
        try:
            await self._client.request("POST", "secrets", manifests.secret_manifest(job, created))
        except ApiError as error:
            if not error.already_exists:
                raise

    async def _list(self, owner: str) -> tuple[dict[str, Object], dict[str, list[Object]]]:
        """Return Jobs and Pods by key. Jobs come first, so that a finished Job cannot have an unlisted Pod."""
        jobs, version = await self._client.list_items("jobs", labelSelector=_owned_by(owner))
        pods, _ = await self._client.list_items("pods", labelSelector=_owned_by(owner))
        self._versions[owner], pods_by_key = version, defaultdict(list)
        with parsing(RESPONSE):
            for pod in pods:
                pods_by_key[_key(pod)].append(pod)
            return {_key(job): job for job in jobs}, pods_by_key

    async def _pod_events(self, uids: Collection[str]) -> list[Object]:
        """Return the events of Pods if one of these has a warning. Normal events are too many to list every time."""
        warnings = latest_warnings(await self._events("involvedObject.kind=Pod,type=Warning"))
        return [] if warnings.keys().isdisjoint(uids) else await self._events("involvedObject.kind=Pod")

    async def _events(self, selector: str) -> list[Object]:
        """List events, which alone explain why a Pod is not created or does not start. Statuses do without them."""
        with suppress(ApiError):
            return (await self._client.list_items("events", fieldSelector=selector))[0]
        return []


def _is_refusal(error: ApiError) -> bool:
    return error.code in REFUSAL_CODES and not is_over_quota(str(error))


def _key(item: Object) -> str:
    return str(item["metadata"]["labels"][KEY_LABEL])


def _owned_by(owner: str) -> str:
    return f"{OWNER_LABEL}={owner},{KEY_LABEL}"


def _selectors(owner: str, keys: Collection[str]) -> Iterator[str]:
    ordered = sorted(keys)
    for start in range(0, len(ordered), KEYS_PER_SELECTOR):
        yield f"{OWNER_LABEL}={owner},{KEY_LABEL} in ({','.join(ordered[start : start + KEYS_PER_SELECTOR])})"
