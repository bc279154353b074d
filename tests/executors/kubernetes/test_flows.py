"""Flows that `graft run` sends to a real control plane."""

import json

import pytest

from graft.api.exit_codes import FAILED
from tests.executors.acceptance import CRASH_TEST, Acceptance, Engine
from tests.executors.kubernetes.kubelet import MANUAL, NODE, exited
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow


@pytest.fixture
def engine(namespace):
    settings = {"type": "kubernetes", "image": "graft", "kubeconfig": str(namespace.kubeconfig)}
    return Engine(settings, {"no_proxy": "*"}, namespace.dump)


class TestKubernetes(Acceptance):
    IN_CI = (CRASH_TEST,)

    def test_an_evicted_step_is_retried_and_a_queued_one_is_explained(self, project, namespace):
        flow = """
        [nodes.work]
        for_each = [0, 1]
        executor = "remote"
        resources.gpu = 1
        retry = { attempts = 2, on = ["executor.preempted"] }
        run = "echo work >> @HERE/calls; @HOLD"
        """

        def explanations():
            return "".join(project.graft("explain", "r", f"work[{index}]") for index in range(2))

        with project.running(flow) as run:
            [pod] = until_sync(lambda: namespace.items("pods", fieldSelector="status.phase=Running"))
            assert pod["spec"]["containers"][0]["command"][0] == "python3"
            explanation = until_sync(lambda: "Insufficient" in (text := explanations()) and text)
            assert f"{namespace.name}/" in explanation
            namespace.evict(pod)
            project.wait(run, lambda: len(project.calls()) == 2)
            project.release()
            project.finish(run)
        assert project.calls() == ["work"] * 3
        until_sync(namespace.is_empty)

    def test_a_step_restarts_after_its_node_reboots(self, project, namespace):
        project.configure(image=MANUAL)
        project.write('nodes.work = { run = "true", executor = "remote" }')
        with project.start("run", "flow.toml") as run:
            [pod] = until_sync(lambda: namespace.items("pods", fieldSelector=f"spec.nodeName={NODE}"))
            name = pod["metadata"]["name"]
            namespace.request("PATCH", f"pods/{name}/status", {"status": exited(255, "Unknown")})
            project.wait(run, lambda: namespace.items("pods", fieldSelector=f"metadata.name!={name}"))

    def test_an_impossible_request_fails_and_is_cleaned_up(self, project, namespace):
        project.configure(pending_timeout=0)
        project.write('nodes.work = { run = "true", resources.cpu = 64 }')
        project.graft("run", "flow.toml", "--id", "r", "--executor", "remote", code=FAILED)
        error = json.loads(project.graft("show", "r", "--json").splitlines()[0])["error"]
        assert error["type"] == "executor.unschedulable"
        assert "Insufficient cpu" in project.graft("explain", "r", "work")
        until_sync(namespace.is_empty)
