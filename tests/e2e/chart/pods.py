"""A stand-in for the kubelet: runs a pod with podman, with the commands, variables, volumes and users of its spec.

Each pod has its own network namespace, because all servers use the same ports. A bridge connects them, with addresses from
the loopback range. Resource limits are not applied.
"""

import contextlib
import os
import re
import subprocess
import time
import uuid
from pathlib import Path

import httpx

from tests.kubernetes.api_server import NAMESPACE, ApiServer, Json
from tests.kubernetes.reviews import TOKEN_MOUNT, TOKEN_VOLUME

NETWORK = "127.26.0."
GATEWAY = NETWORK + "1"
_ROUTE_LOOPBACK = """
    ip link set lo up; ip address del 127.0.0.1/8 dev lo; ip address add 127.0.0.1/32 dev lo
    echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet
"""


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def make_bridge() -> None:
    assert not run("ip", "-brief", "link", "show", "up"), (
        "this needs a new network namespace: use `make suite NAME=chart`"
    )
    bridge = "ip link add pods address 02:00:00:00:00:01 up type bridge"
    run("sh", "-ec", f"{_ROUTE_LOOPBACK} {bridge}; ip address add {GATEWAY}/24 dev pods scope global")


class Pod:
    """One pod.

    Args:
        api: has its Secrets.
        manifest: its metadata and spec.
        address: its IP address.
        machine: a directory with the file `hosts`, and for volumes.
    """

    def __init__(self, api: ApiServer, manifest: Json, address: str, machine: Path) -> None:
        self.api, self.address, self.machine = api, address, machine
        self.name, self.spec = manifest["metadata"]["name"], manifest["spec"]
        self.main = self.spec["containers"][0]
        self.is_ready = self.is_terminating = False
        self._id = uuid.uuid4().hex[:12]
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._volumes = {each["name"]: self._volume(each) for each in [TOKEN_VOLUME, *self.spec.get("volumes", [])]}
        self._sandbox = self._connect()
        api.apply(manifest | {"kind": "Pod"})

    def start(self) -> None:
        for container in self.spec.get("initContainers", []):
            self._start(container)
            if container.get("restartPolicy") != "Always":
                assert self.wait(container) == 0
        for container in self.spec["containers"]:
            self._start(container)

    def wait(self, container: Json) -> int:
        return self._processes[container["name"]].wait(120)

    def exec(self, script: str) -> str:
        return run("podman", "exec", self._named(self.main), "sh", "-ec", script)

    def file(self, volume: str, name: str) -> str:
        return (self._volumes[volume] / name).read_text()

    def probe(self) -> bool:
        """Run the readiness probe once."""
        assert self._processes[self.main["name"]].poll() is None, f"{self.name} has ended"
        self.is_ready = self._passes(self.main["readinessProbe"])
        return self.is_ready

    def is_live(self) -> bool:
        """Run the liveness probe once."""
        return self._passes(self.main["livenessProbe"])

    def _passes(self, probe: Json) -> bool:
        has_passed = False
        with contextlib.suppress(httpx.TransportError, AssertionError):
            if get := probe.get("httpGet"):
                url = f"{get['scheme']}://{self.address}:{get['port']}{get['path']}"
                has_passed = httpx.get(url, verify=False, trust_env=False).is_success
            else:
                has_passed = bool(run("podman", "exec", self._named(self.main), *probe["exec"]["command"]))
        time.sleep(0 if has_passed else 0.1)  # the period of the probe
        return has_passed

    def terminate(self, container: Json) -> int:
        """Run the preStop hook, send SIGTERM, and return the exit code."""
        self.is_terminating = True
        if "lifecycle" in container:
            hook = ["podman", "exec", self._named(container), *container["lifecycle"]["preStop"]["exec"]["command"]]
            assert subprocess.run(hook, check=False).returncode in {0, 137}  # 137: the container has ended first
        subprocess.run(["podman", "kill", "--signal=TERM", self._named(container)], capture_output=True, check=False)
        return self.wait(container)

    def kill(self) -> None:
        """End everything at once. The pod's object stays in the API server."""
        self.is_ready = False
        if self._sandbox.poll() is None:
            names = [self._named({"name": name}) for name in self._processes]
            subprocess.run(["podman", "kill", *names], capture_output=True, check=False)
            run("podman", "rm", "--force", "--ignore", "--time=0", *names)
            for process in self._processes.values():
                process.wait()
            self._sandbox.communicate()

    def _named(self, container: Json) -> str:
        return f"{self.name}-{container['name']}-{self._id}"

    def _connect(self) -> subprocess.Popen[bytes]:
        """Return a process that holds the pod's network until its input ends."""
        script = f"""{_ROUTE_LOOPBACK}
            ip link add eth0 type veth peer name v{self._id} netns {os.getpid()}
            ip address add {self.address}/24 dev eth0 scope global; ip link set eth0 up; echo ready; exec cat
        """
        process = subprocess.Popen(
            ["unshare", "--net", "sh", "-ec", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        run("ip", "link", "set", f"v{self._id}", "master", "pods", "up")
        return process

    def _volume(self, volume: Json) -> Path:
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        directory = self.machine / (claim or f"{self._id}-{volume['name']}")
        directory.mkdir(exist_ok=True)
        os.chown(directory, 0, self.spec["securityContext"].get("fsGroup", 0))
        directory.chmod(0o2770 if claim else 0o777 if "emptyDir" in volume else 0o755)
        if "projected" in volume:
            self.api.write_credentials(directory, self.spec.get("serviceAccountName", "default"))
        if "secret" in volume:
            for name, content in self.api.secret(volume["secret"]["secretName"]).items():
                (directory / name).write_bytes(content)
        return directory

    def _environment(self, container: Json) -> dict[str, str]:
        fields = {"name": self.name, "namespace": NAMESPACE, "podIP": self.address, "hostIP": GATEWAY}
        found = dict(self.api.environment)
        for each in container.get("env", []):
            match each.get("valueFrom"):
                case {"fieldRef": {"fieldPath": path}}:
                    found[each["name"]] = fields[path.partition(".")[2]]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    found[each["name"]] = self.api.secret(name)[key].decode()
                case _:
                    found[each["name"]] = _expanded(each["value"], found)
        return found

    def _start(self, container: Json) -> None:
        security = self.spec["securityContext"] | container.get("securityContext", {})
        variables = self._environment(container)
        mounts = {each["mountPath"]: each for each in [TOKEN_MOUNT, *container.get("volumeMounts", [])]}
        program, *arguments = (_expanded(word, variables) for word in container["command"] + container.get("args", []))
        command = [
            *("podman", "run", "--pull=never", "--no-hosts", "--http-proxy=false", "--image-volume=ignore"),
            f"--name={self._named(container)}",
            f"--hostname={self.name}",
            f"--network=ns:/proc/{self._sandbox.pid}/ns/net",
            f"--user={security['runAsUser']}:{security['runAsGroup']}",
            f"--read-only={security.get('readOnlyRootFilesystem', False)}",
            "--read-only-tmpfs=false",
            *([] if security.get("allowPrivilegeEscalation", True) else ["--security-opt=no-new-privileges"]),
            *(f"--cap-drop={each}" for each in security.get("capabilities", {}).get("drop", [])),
            *(f"--env={name}={value}" for name, value in variables.items()),
            *(f"--volume={self._volumes[each['name']]}:{path}" for path, each in mounts.items()),
            f"--volume={self.machine / 'hosts'}:/etc/hosts:ro",
            *(f"--entrypoint={program}", container["image"], *arguments),
        ]
        self._processes[container["name"]] = subprocess.Popen(command, stdin=subprocess.DEVNULL)


def _expanded(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)
