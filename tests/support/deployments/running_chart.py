"""Runs the pods that a real control plane has scheduled, with the Secrets and volumes that it has for them."""

import base64
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

from deployments.containers import Mount
from deployments.pods import Pod
from other_servers.other_programs import program
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for


class RunningChart:
    """Stands in for the kubelets of the namespace qkms. The operator's machine is `operator` in `network`."""

    def __init__(self, plane, image, network):
        self.plane = plane
        self.network = network
        self._image = image
        self._folder = plane.folder / "kubelet"
        self._running = []
        variables = (f"PATH={plane.environment['PATH']}", "QKMS_PROFILE=example/operator/profile.toml")
        self.terminal = ["/usr/bin/env", "-C", str(plane.folder), *variables, *network.enter("operator")]

    def type(self, block):
        """Returns the output of commands that run in the pods' network. Raises NotYet if one fails."""
        return _run([*self.terminal, "bash", "-ec", block])

    def start_nodes(self, probe):
        """Starts the pods of the three nodes, and waits until they pass a probe."""
        secrets = self._folder / "secrets"
        for secret, files in self._read_secrets().items():
            (secrets / secret).mkdir(parents=True)
            for name, content in files.items():
                (secrets / secret / name).write_bytes(content)
        pods = [
            Pod(spec["hostname"], spec, self._image, self._folder, self.network, secrets)
            for spec in self._wait_scheduled("qkms")
        ]
        for pod in pods:
            pod.prepare()
        for pod in pods:
            self._running.append(Process(pod.name, pod.main(), self.plane.folder / f"{pod.name}.log"))
            self._running[-1].start()
        for pod, process in zip(pods, self._running, strict=True):
            process.wait_ready(lambda pod=pod: _run(pod.probe(probe)), timeout_s=90)

    def stop_nodes(self):
        while self._running:
            self._running.pop().kill()

    def list_endpoints(self, service):
        """Returns the nodes that a Service selects."""
        selector = service["spec"]["selector"].items()
        pods = self.plane.get("pods", "qkms")
        return [pod["spec"]["hostname"] for pod in pods if selector <= pod["metadata"]["labels"].items()]

    def trigger_jobs(self):
        """Creates a job of each CronJob, as its schedule would."""
        for each in self.plane.get("cronjobs", "qkms"):
            name = each["metadata"]["name"]
            self.plane.kubectl("create", "job", name, f"--from=cronjob/{name}", "--namespace=qkms")

    def run_jobs(self):
        """Runs the jobs' containers to their end, in this machine's network."""
        machines = {f"backups-{spec['hostname']}": spec["nodeName"] for spec in self._wait_scheduled("qkms")}
        secrets = self._read_secrets()
        for spec in self._wait_scheduled("qkms-offsite"):
            [container] = spec["containers"]
            mount, ca_mount = container["volumeMounts"]
            volumes = {each["name"]: each for each in spec["volumes"]}
            claim = volumes[mount["name"]]["persistentVolumeClaim"]["claimName"]
            ca = self._write_config_map(volumes[ca_mount["name"]]["configMap"]["name"])
            [secret] = (secrets[each["secretRef"]["name"]] for each in container["envFrom"])
            assert spec["nodeName"] == machines[claim]
            (self._folder / claim / "lost+found").mkdir(mode=0o700, exist_ok=True)
            mounts = [
                Mount(self._folder / claim, mount["mountPath"], mount["readOnly"]),
                Mount(ca, ca_mount["mountPath"], ca_mount["readOnly"]),
                Mount(Path(program("rclone")).parent, "/opt/rclone", read_only=True),
            ]
            variables = {name: value.decode() for name, value in secret.items()} | {"PATH": "/opt/rclone:/usr/bin"}
            image = replace(self._image, user="{runAsUser}:{runAsGroup}".format(**spec["securityContext"]))
            _run(image.command([*container["command"], *container["args"]], mounts, variables))

    def delete_namespace(self):
        self.stop_nodes()
        self.plane.type("""
            kubectl delete namespace qkms --wait=false
            kubectl delete replicasets,jobs,pods --all --namespace qkms --force --wait=false
            kubectl wait namespace/qkms --for delete --timeout 80s
        """)
        shutil.rmtree(self._folder)

    def _write_config_map(self, name):
        [found] = (each for each in self.plane.get("configmaps", "qkms") if each["metadata"]["name"] == name)
        (folder := self._folder / name).mkdir(exist_ok=True)
        for file, text in found["data"].items():
            (folder / file).write_text(text)
        return folder

    def _read_secrets(self):
        return {
            each["metadata"]["name"]: {name: base64.b64decode(value) for name, value in each["data"].items()}
            for each in self.plane.get("secrets", "qkms")
        }

    def _wait_scheduled(self, name):
        def check():
            pods = self.plane.get("pods", "qkms")
            specs = [pod["spec"] for pod in pods if pod["metadata"]["labels"]["app.kubernetes.io/name"] == name]
            if ["nodeName" in spec for spec in specs] != [True] * 3:
                raise NotYet(self.plane.kubectl("get", "events", "--namespace=qkms"))
            return specs

        return wait_for(f"three pods of {name}", check, timeout_s=90)


def _run(command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=patient(90))
    if done.returncode:
        raise NotYet(done.stdout + done.stderr)
    return done.stdout
