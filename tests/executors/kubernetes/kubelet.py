"""A stand-in for the kubelet that runs each Pod's command as a plain process.

Like the real one, it expands `$(NAME)`, injects Secrets, sends SIGTERM and then SIGKILL, reports the exit status, and
only then completes a deletion. It pulls no images, mounts no volumes and enforces no limits. It ignores Pods with the
image `MANUAL`, whose status the test writes.
"""

import base64
import os
import re
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

NODE = "stand-in"
MANUAL = "manual"
CAPACITY = {"cpu": "8", "memory": "16Gi", "pods": "200", "nvidia.com/gpu": "1"}


def pod_status(phase, **state):
    states = {"waiting": None, "running": None, "terminated": None} | state
    return {"phase": phase, "containerStatuses": [{"name": "step", "state": states}]}


def exited(code, reason="Error", message=""):
    details = {"exitCode": code, "reason": reason if code else "Completed", "message": message}
    return pod_status("Failed" if code else "Succeeded", terminated=details)


def expand(text, environ):
    return re.sub(
        r"\$\$|\$\(([^)]*)\)", lambda match: "$" if match[0] == "$$" else environ.get(match[1], match[0]), text
    )


class Kubelet:
    def __init__(self, plane):
        self.plane = plane
        self.processes = {}  # by Pod UID
        self.kill_times = {}

    def run(self, stop):
        try:
            while not stop.wait(0.1):
                for pod in self.plane.request("GET", "/api/v1/pods", fieldSelector=f"spec.nodeName={NODE}")["items"]:
                    if pod["spec"]["containers"][0]["image"] != MANUAL:
                        self.sync(pod)
        finally:
            for uid in list(self.processes):
                self.kill(uid)

    def sync(self, pod):
        metadata = pod["metadata"]
        path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
        is_deleted, status = "deletionTimestamp" in metadata, None
        if metadata["uid"] in self.processes:
            status = self.poll(metadata)
        elif pod["status"]["phase"] == "Pending":
            status = {"phase": "Failed"} if is_deleted else self.start(pod)
        elif is_deleted:
            self.plane.request("DELETE", path, gracePeriodSeconds=0, allow=[404])
        if status:
            self.plane.request("PATCH", f"{path}/status", {"status": status}, allow=[404])

    def start(self, pod):
        metadata, container = pod["metadata"], pod["spec"]["containers"][0]
        home = self.plane.directory / metadata["uid"]
        environ = {"PATH": os.pathsep.join([os.path.dirname(sys.executable), os.defpath]), "HOME": str(home)}
        for source in container.get("envFrom", ()):
            path = f"/api/v1/namespaces/{metadata['namespace']}/secrets/{source['secretRef']['name']}"
            if not (secret := self.plane.request("GET", path, allow=[404])):
                return pod_status("Pending", waiting={"reason": "CreateContainerConfigError"})
            environ |= {name: os.fsdecode(base64.b64decode(value)) for name, value in secret["data"].items()}
        environ |= {entry["name"]: expand(entry["value"], environ) for entry in container.get("env", ())}
        command = [expand(argument, environ) for argument in container["command"] + container.get("args", [])]
        home.mkdir()
        try:
            with home.with_suffix(".log").open("w") as log:
                streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
                process = subprocess.Popen(command, env=environ, cwd=home, start_new_session=True, **streams)
        except OSError as error:
            return exited(128, "StartError", str(error))
        self.processes[metadata["uid"]] = process
        return pod_status("Running", running={}) | {"conditions": [{"type": "Ready", "status": "True"}]}

    def poll(self, metadata):
        uid = metadata["uid"]
        if "deletionTimestamp" in metadata and uid not in self.kill_times:
            self.kill_times[uid] = time.monotonic() + metadata["deletionGracePeriodSeconds"]
            self.processes[uid].terminate()
        if self.processes[uid].poll() is None and time.monotonic() < self.kill_times.get(uid, float("inf")):
            return None
        code = self.kill(uid)
        log = (self.plane.directory / f"{uid}.log").read_text(errors="replace")
        return exited(code if code >= 0 else 128 - code, message=log[-2048:] if code else "")

    def kill(self, uid):
        process = self.processes.pop(uid)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        return process.wait()


@contextmanager
def running_kubelet(plane):
    plane.request("POST", "/api/v1/nodes", {"metadata": {"name": NODE}, "status": {"capacity": CAPACITY}})
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        finished = pool.submit(Kubelet(plane).run, stop)
        try:
            yield
        finally:
            stop.set()
            finished.result()
