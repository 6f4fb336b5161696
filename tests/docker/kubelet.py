"""Runs the pods of rendered Kubernetes objects with Docker, as a kubelet would.

What the chart gives to Kubernetes is executed: commands, variables, Secrets, disks, probes, hooks,
and the security context. A pod has a new address after each start, and those of its Services stay:
other pods reach it there, while what it sends comes from its own address.
"""

from __future__ import annotations

import re
import secrets
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from chaos.eventually import eventually
from tests.docker.compose import run

PAUSE_IMAGE = "ddq-chaos:local"
"""Has `ip`, for the addresses of Services."""
READY_S = 240.0
"""Nine pods start on a busy machine."""


class Kubelet:
    """The pods of a release.

    Args:
        objects: the rendered objects.
        known_secrets: the contents of Secrets, by name and key.
        folder: for the files of Secrets and ConfigMaps.
        image: what all containers run.
    """

    def __init__(
        self,
        objects: Sequence[Mapping[str, Any]],
        known_secrets: Mapping[str, Mapping[str, str]],
        folder: Path,
        image: str,
        number: int,
    ) -> None:
        self._secrets = known_secrets
        self._folder = folder
        self._image = image
        self._project = f"ddq-kubelet-{secrets.token_hex(4)}"
        self._subnet = f"198.18.{number}"
        services = [each for each in objects if each["kind"] == "Service"]
        self.services = {
            each["metadata"]["name"]: (f"{self._subnet}.{index}", each["spec"]["selector"])
            for index, each in enumerate(services, start=10)
        }
        self.pods = {
            f"{each['metadata']['name']}-{index}": each["spec"]
            for each in objects
            if each["kind"] in {"Deployment", "StatefulSet"}
            for index in range(each["spec"]["replicas"])
        }
        self._configs = {
            each["metadata"]["name"]: each["data"]
            for each in objects
            if each["kind"] == "ConfigMap"
        }

    def __enter__(self) -> Kubelet:
        half = f"{self._subnet}.128/25"
        run(
            "docker",
            "network",
            "create",
            "--subnet",
            f"{self._subnet}.0/24",
            "--ip-range",
            half,
            self._project,
        )
        return self

    def __exit__(self, *_: object) -> None:
        for pod in self.pods:
            self.remove(pod)
        for disk in run(
            "docker", "volume", "ls", "--quiet", "--filter", f"name={self._project}"
        ).split():
            run("docker", "volume", "rm", disk)
        run("docker", "network", "rm", self._project)

    def start(self, pod: str) -> None:
        """Creates a pod, on its own disk if it has one."""
        spec = self.pods[pod]
        labels = spec["template"]["metadata"]["labels"] | {
            "statefulset.kubernetes.io/pod-name": pod
        }
        addresses = [
            ip for ip, wanted in self.services.values() if wanted.items() <= labels.items()
        ]
        # Others have noted which card has the address of the Service, so the next pod has the same.
        card = f"02:42:c6:12:00:{list(self.pods).index(pod) + 1:02x}"
        setup = [f"ip link set dev eth0 address {card}"]
        setup += [f"ip address add {address}/32 dev eth0" for address in addresses]
        run(
            "docker", "run", "--detach", "--name", self._named(pod, "pause"),
            "--network", self._project, "--user", "0", "--cap-add", "NET_ADMIN", "--init",
            PAUSE_IMAGE, "sh", "-c", f"{' && '.join(setup)} && exec sleep infinity",
        )  # fmt: skip
        (container,) = spec["template"]["spec"]["containers"]
        security = spec["template"]["spec"]["securityContext"]
        assert container["securityContext"]["readOnlyRootFilesystem"]
        run(
            "docker", "run", "--detach", "--name", self._named(pod), "--restart", "always",
            "--network", f"container:{self._named(pod, 'pause')}",
            "--user", f"{security['runAsUser']}:{security['runAsGroup']}", "--read-only",
            "--cap-drop", "ALL", "--security-opt", "no-new-privileges", "--no-healthcheck",
            *self._environment(pod, container), *self._mounts(pod, spec, container),
            *(["--entrypoint", container["command"][0]] if "command" in container else []),
            self._image, *container.get("command", [""])[1:], *container.get("args", []),
        )  # fmt: skip

    def execute(self, pod: str, *command: str) -> str:
        """Run a command in a pod, as `kubectl exec` does, and return its output."""
        return run("docker", "exec", self._named(pod), *command)

    def stop(self, pod: str) -> None:
        """A planned end: the hook, SIGTERM, and no trace but the disk."""
        (container,) = self.pods[pod]["template"]["spec"]["containers"]
        if hook := container.get("lifecycle", {}).get("preStop"):
            self.execute(pod, *hook["exec"]["command"])
        run("docker", "stop", "--time", "60", self._named(pod))
        self.remove(pod)

    def remove(self, pod: str) -> None:
        """An unplanned end: it is killed, and its address goes."""
        names = [self._named(pod), self._named(pod, "pause")]
        subprocess.run(["docker", "rm", "--force", *names], check=False, capture_output=True)

    async def wait_until_ready(self, *pods: str) -> None:
        """Returns when the readiness probes of these pods succeed."""
        for pod in pods:
            ready = partial(self._is_ready, pod)
            await eventually(ready, READY_S, f"{pod} is not ready", poll_s=1.0)

    def log(self, pod: str) -> str:
        """What the pod has logged since its start."""
        done = subprocess.run(
            ["docker", "logs", self._named(pod)], check=True, capture_output=True, text=True
        )
        return done.stdout + done.stderr

    def _named(self, pod: str, part: str = "main") -> str:
        return f"{self._project}-{pod}-{part}"

    def _environment(self, pod: str, container: Mapping[str, Any]) -> list[str]:
        known = {"HOSTNAME": pod}
        for name, (address, _) in self.services.items():
            # As Kubernetes names them, with some that are not used.
            prefix = name.upper().replace("-", "_")
            known |= {f"{prefix}_SERVICE_HOST": address, f"{prefix}_PORT": f"tcp://{address}:1"}
        for each in container["env"]:
            if source := each.get("valueFrom"):
                wanted = source["secretKeyRef"]
                value = self._secrets[wanted["name"]][wanted["key"]]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda found: known[found[1]], each["value"])
            known[each["name"]] = value
        return [word for name, value in known.items() for word in ("--env", f"{name}={value}")]

    def _mounts(self, pod: str, spec: Mapping[str, Any], container: Mapping[str, Any]) -> list[str]:
        volumes = {each["name"]: each for each in spec["template"]["spec"].get("volumes", [])}
        words: list[str] = []
        for mount in container["volumeMounts"]:
            name, path = mount["name"], mount["mountPath"]
            volume = volumes.get(name)
            if volume is None:
                words += ["--volume", f"{self._named(pod, name)}:{path}"]
            elif "emptyDir" in volume:
                words += ["--tmpfs", f"{path}:mode=1777"]
            else:
                files = (
                    self._secrets[volume["secret"]["secretName"]]
                    if "secret" in volume
                    else self._configs[volume["configMap"]["name"]]
                )
                folder = self._folder / pod / name
                shutil.rmtree(folder, ignore_errors=True)
                folder.mkdir(mode=0o755, parents=True)
                for file, content in files.items():
                    (folder / file).write_text(content)
                words += ["--volume", f"{folder}:{path}:ro"]
        return words

    def _is_ready(self, pod: str) -> bool:
        (container,) = self.pods[pod]["template"]["spec"]["containers"]
        probe = container["readinessProbe"]
        if "exec" in probe:
            asked = probe["exec"]["command"]
        else:
            # The program of the image asks the same.
            assert probe["httpGet"] == {"path": "/readyz", "port": "metrics", "scheme": "HTTPS"}
            asked = ["healthcheck"]
        command = ["docker", "exec", self._named(pod), *asked]
        return subprocess.run(command, check=False, capture_output=True).returncode == 0
