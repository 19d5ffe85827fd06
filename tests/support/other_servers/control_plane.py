"""Kubernetes' API server with its controllers and scheduler. Machines are only objects, so no container runs."""

import json
import os
import subprocess
from pathlib import Path

from deployments.installed_wheel import install_release
from other_servers.api_server import TOKEN, ApiServer
from other_servers.other_programs import program
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import patient

CONTROLLERS = (
    "replicaset,job,namespace,disruption,serviceaccount,garbagecollector,persistentvolume-binder,pvc-protection"
)


class ControlPlane:
    """`folder` is also where the administrator types commands."""

    def __init__(self, folder):
        self.folder = folder
        self._api = ApiServer(folder, "--disable-admission-plugins=TaintNodesByCondition")
        self.kubectl = self._api.kubectl
        config = folder / "kubeconfig"
        cluster = {"server": self._api.url, "insecure-skip-tls-verify": True}
        content = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "clusters": [{"name": "test", "cluster": cluster}],
        }
        config.write_text(json.dumps(content))
        programs = (install_release() / "bin/qkms-node", program("helm"), program("kubectl"))
        path = ":".join([*(str(Path(each).parent) for each in programs), os.environ["PATH"]])
        self.environment = {"PATH": path, "HOME": str(folder), "KUBECONFIG": str(config)}
        common = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
        controllers = [program("kube-controller-manager"), *common, f"--controllers={CONTROLLERS}"]
        self._helpers = [
            Process("controllers", controllers, folder / "controllers.log"),
            Process("scheduler", [program("kube-scheduler"), *common], folder / "scheduler.log"),
        ]

    def start(self):
        self._api.etcd.start()
        self._api.start_server()
        for process in self._helpers:
            process.start()

    def stop(self):
        for process in (*self._helpers, self._api.server, self._api.etcd):
            process.kill()

    def type(self, block, status=0):
        done = subprocess.run(
            ["bash", "-ec", block],
            cwd=self.folder,
            env=os.environ | self.environment,
            capture_output=True,
            text=True,
            timeout=patient(90),
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def create(self, kind, objects):
        items = [{"apiVersion": "v1", "kind": kind, **each} for each in objects]
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        self.kubectl("create", "--validate=false", "--filename=-", data=listed)

    def get(self, kinds, namespace):
        return json.loads(self.kubectl("get", kinds, "--namespace", namespace, "--output=json"))["items"]

    def report(self, pod, *, ready):
        """Reports a pod as its kubelet would. Its state is old, so that `minReadySeconds` has passed."""
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
        patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
        self.kubectl("patch", *_name(pod), "--subresource=status", "--patch", patch)

    def remove(self, pod):
        """Reports that a pod has stopped."""
        self.kubectl("delete", *_name(pod), "--force", "--ignore-not-found")


def _name(pod):
    return "pod", pod["metadata"]["name"], "--namespace", pod["metadata"]["namespace"]
