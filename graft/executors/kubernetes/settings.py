"""The settings of a Kubernetes executor."""

# ruff: noqa: RUF009 - `setting` makes attrs fields

from __future__ import annotations

from attrs import frozen

from graft.config.fields import every, matches, setting

_PATH = matches(r"[^\0]*", "a path")


@frozen(kw_only=True)
class Settings:
    """The keys of `[executors.NAME]` with `type = "kubernetes"`."""

    image: str = setting(
        "", "The default container image. It must have Graft installed.", check=matches(r"\S*", "an image name")
    )
    namespace: str = setting(
        "",
        "The namespace for Jobs. The default is that of the kubeconfig context or service account.",
        check=matches(r"([a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)?", "up to 63 lowercase letters, digits or `-`"),
    )
    kubeconfig: str = setting(
        "",
        "A kubeconfig file. The default is `$KUBECONFIG`, `~/.kube/config` or the Pod's service account.",
        check=_PATH,
    )
    context: str = setting("", "The kubeconfig context. The default is the current one.")
    pod_template: str = setting("", "A YAML file with the `metadata` and `spec` of the Pods.", check=_PATH)
    devices: dict[str, str] = setting(
        {},
        "The Kubernetes resource for each device in a node's `resources`. `gpu` defaults to `nvidia.com/gpu`.",
        check=every(matches(r"\S+/\S+", "an extended resource such as amd.com/gpu")),
    )
