import pytest

from tests.executors.kubernetes.control_plane import Namespace, running_control_plane
from tests.executors.kubernetes.kubelet import running_kubelet


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with running_control_plane(tmp_path_factory.mktemp("kubernetes")) as plane, running_kubelet(plane):
        yield plane


@pytest.fixture
def namespace(plane):
    namespace = Namespace(plane)
    yield namespace
    namespace.request("DELETE", "jobs", propagationPolicy="Background")
    namespace.request("DELETE", "pods", gracePeriodSeconds=0)
