"""The Job and Secret for an attempt.

The Job owns the Secret, so Kubernetes removes them together and Graft needs no permission to read or list Secrets.
An owner must exist first. The Job is therefore created on hold, with `parallelism: 0`, and released once it has its
Secret. (`suspend` would also disable the deadline that cancels a Job, and queue managers reset it.)
"""

from __future__ import annotations

import base64
import copy
import math
import os
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from graft.errors import InvalidConfig
from graft.executors.interface import Job, JobRejected
from graft.executors.kubernetes.kubeconfig import read_yaml
from graft.executors.kubernetes.settings import Settings

Object = dict[str, Any]

CONTAINER = "step"
OWNER_LABEL, KEY_LABEL = "graft/owner", "graft/job"
STEP_ANNOTATION, SECRET_ANNOTATION = "graft/step", "graft/secret"
DEFAULT_DEVICES = {"gpu": "nvidia.com/gpu"}
NO_EVICTION = {"cluster-autoscaler.kubernetes.io/safe-to-evict": "false", "karpenter.sh/do-not-disrupt": "true"}
"""The annotations that keep node autoscalers from evicting a Pod in order to consolidate nodes."""
FINISHED_TTL_SECONDS = 7 * 24 * 3600  # in case Graft never returns to clean up
RELEASE_PATCH = {"spec": {"parallelism": 1}}
CANCEL_PATCH = {"spec": {"activeDeadlineSeconds": 0}}


# The parts of a pod template that Graft extends. The API server validates the rest.
class _Resources(msgspec.Struct):
    requests: Object = {}
    limits: Object = {}


class _Container(msgspec.Struct, rename="camel"):
    name: str
    resources: _Resources = msgspec.field(default_factory=_Resources)
    env_from: list[Object] = []


class _PodSpec(msgspec.Struct):
    containers: list[_Container] = []


class _Metadata(msgspec.Struct):
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}


class _PodTemplate(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    api_version: str = ""
    kind: str = ""
    metadata: _Metadata = msgspec.field(default_factory=_Metadata)
    spec: _PodSpec = msgspec.field(default_factory=_PodSpec)


def load_pod_template(path: Path) -> Object:
    """Read a Pod manifest, or just its `metadata` and `spec`. Raises InvalidConfig."""
    try:
        # The round trip separates values that share a YAML anchor.
        template: Object = msgspec.json.decode(msgspec.json.encode(read_yaml(path, "pod template")))
        containers = msgspec.convert(template, _PodTemplate).spec.containers
    except (msgspec.ValidationError, TypeError, ValueError, RecursionError) as error:
        hint = "expected the `metadata` and `spec` of a Pod"
        raise InvalidConfig(f"invalid pod template {path}: {error}", hint=hint) from None
    if containers and all(container.name != CONTAINER for container in containers):
        hint = "give that name to the container that runs the step"
        raise InvalidConfig(f"the pod template {path} has no container named `{CONTAINER}`", hint=hint)
    return template


def job_manifest(job: Job, settings: Settings, template: Object, grace_seconds: float) -> Object:
    """Return a Job that runs the command once. Raises JobRejected."""
    labels = _labels(job)
    annotations = {STEP_ANNOTATION: job.label[:1000]}
    metadata, spec = template.get("metadata", {}), copy.deepcopy(template.get("spec", {}))
    spec["containers"] = spec.get("containers") or [{"name": CONTAINER}]
    container = next(container for container in spec["containers"] if container["name"] == CONTAINER)
    _configure_container(container, job, settings)
    if job.secrets:
        # The suffix avoids the Secret of a deleted Job with this key, which the garbage collector is about to remove.
        name = annotations[SECRET_ANNOTATION] = f"{job.key}-{secrets.token_hex(4)}"
        container.setdefault("envFrom", []).append({"secretRef": {"name": name}})
    spec["restartPolicy"] = "Never"
    spec.setdefault("terminationGracePeriodSeconds", max(1, math.ceil(grace_seconds)))  # 0 deletes without waiting
    spec.setdefault("enableServiceLinks", False)  # a Service named graft would define GRAFT_* variables
    if not spec.get("serviceAccountName"):
        spec.setdefault("automountServiceAccountToken", False)
    pod_metadata = {
        "labels": metadata.get("labels", {}) | labels,
        "annotations": NO_EVICTION | metadata.get("annotations", {}) | annotations,
    }
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": job.key, "labels": pod_metadata["labels"], "annotations": annotations},
        "spec": {
            "completions": 1,
            "parallelism": 0 if job.secrets else 1,
            "backoffLimit": 0,
            "podReplacementPolicy": "Failed",
            # This records an eviction in the Job, which outlives the evicted Pod.
            "podFailurePolicy": {
                "rules": [{"action": "FailJob", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}]
            },
            "ttlSecondsAfterFinished": FINISHED_TTL_SECONDS,
            "template": {"metadata": pod_metadata, "spec": spec},
        },
    }


def secret_manifest(job: Job, created: Object) -> Object:
    """Return the Secret for the Job that the API server `created`."""
    metadata = created["metadata"]
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": metadata["annotations"][SECRET_ANNOTATION],
            "labels": _labels(job),
            "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": job.key, "uid": metadata["uid"]}],
        },
        "immutable": True,
        "data": {name: base64.b64encode(os.fsencode(value)).decode() for name, value in job.secrets.items()},
    }


def is_cancelled(job: Object) -> bool:
    return bool(job["spec"].get("activeDeadlineSeconds") == 0)


def is_on_hold(job: Object) -> bool:
    """Return whether the Job's submission is incomplete."""
    has_secret = SECRET_ANNOTATION in job["metadata"].get("annotations", {})
    return has_secret and job["spec"]["parallelism"] == 0 and not is_cancelled(job)


def _labels(job: Job) -> dict[str, str]:
    return {"app.kubernetes.io/managed-by": "graft", OWNER_LABEL: job.owner, KEY_LABEL: job.key}


def _configure_container(container: Object, job: Job, settings: Settings) -> None:
    container["image"] = job.options.get("image") or settings.image or container.get("image")
    if not container["image"]:
        raise JobRejected("no container image: set `image` in the executor's settings or the node's `executor_options`")
    container["command"] = [argument.replace("$", "$$") for argument in job.command]  # the kubelet expands $(NAME)
    container.pop("args", None)
    container.setdefault("terminationMessagePolicy", "FallbackToLogsOnError")  # explains a runner that cannot start
    resources = container.setdefault("resources", {})
    for name, quantity in _quantities(job.resources, DEFAULT_DEVICES | settings.devices).items():
        resources.setdefault("requests", {})[name] = quantity
        if name != "cpu" or name in resources.get("limits", {}):  # a CPU limit only throttles
            resources.setdefault("limits", {})[name] = quantity


def _quantities(requests: Mapping[str, int], devices: Mapping[str, str]) -> dict[str, str]:
    names = {**devices, "cpu": "cpu", "memory": "memory"}
    for name, amount in requests.items():
        if amount and name not in names:
            raise JobRejected(f"unknown device `{name}`: map it to a Kubernetes resource in the executor's `devices`")
    return {names[name]: f"{amount}m" if name == "cpu" else str(amount) for name, amount in requests.items() if amount}
