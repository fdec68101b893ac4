"""One kubelet with containerd and runc, which runs pods of busybox on the tests' own network.

It runs in the user namespace of `make suite NAME=kubernetes`, without cgroups, so it needs no privileges. There is no
scheduler and no pod network: `create_pod` names the node and sets `hostNetwork`.
"""

import contextlib
import hashlib
import io
import json
import re
import shutil
import subprocess
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.e2e.kubernetes.control_plane import WAIT_SECONDS_MAX, ControlPlane, running
from tests.support.harness import wait_until

NODE, IMAGE = "node", "docker.io/library/busybox:local"
_CONTAINERD = f"""\
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{IMAGE}"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = {{ conf_dir = "/run/cni" }}
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{ BinaryName = "/run/runc" }}
"""
_RUNC = """\
#!/bin/sh
# The user namespace has no group 5 for terminals.
for word; do
    [ "$previous" != --bundle ] || sed -i 's/,"gid=5"//' "$word/config.json"
    previous=$word
done
exec runc "$@"
"""
_NODE = f"""\
for directory in /run /var/lib /var/log; do mount -t tmpfs none $directory; done
# Started by root, a kubelet would change settings of the whole machine.
for directory in /proc/sys $(grep -o ' /sys/fs/cgroup[^ ]*' /proc/mounts); do
    mount --rbind $directory $directory
    mount -o remount,bind,ro $directory
done
mount --make-rshared /
install "$0/runc" /run/runc
containerd --config "$0/containerd.toml" &
ctr --connect-timeout 60s --namespace k8s.io images import --snapshotter native "$0/image.tar"
kubelet --config "$0/kubelet.json" --kubeconfig "$1" --hostname-override {NODE} --node-ip 10.96.0.1
"""


@contextlib.contextmanager
def started_kubelet(plane: ControlPlane) -> Iterator[None]:
    """Run the node. Its pods and mounts end with it, because it has its own process and mount namespaces."""
    missing = [name for name in ("kubelet", "containerd", "ctr", "runc", "busybox") if not shutil.which(name)]
    assert not missing, f"a node needs {missing}, which `make suite NAME=kubernetes` installs"
    (directory := plane.directory / NODE).mkdir()
    (directory / "containerd.toml").write_text(_CONTAINERD)
    (directory / "runc").write_text(_RUNC)
    (directory / "kubelet.json").write_text(json.dumps(_kubelet_config()))
    (directory / "image.tar").write_bytes(_image())
    unshare = ["unshare", "--mount", "--pid", "--ipc", "--uts", "--fork", "--kill-child", "--mount-proc"]
    with running([*unshare, "sh", "-ec", _NODE, str(directory), str(plane.kubeconfig)], directory / "log") as process:

        def has_registered() -> bool:
            assert process.poll() is None, "the node cannot run on this machine; its log says why"
            return plane.request("GET", f"/api/v1/nodes/{NODE}")[0] == 200

        wait_until(has_registered, "the node registers", WAIT_SECONDS_MAX, poll_seconds=0.2)
        yield


def create_pod(plane: ControlPlane, namespace: str, name: str, script: str) -> None:
    """Create a pod of the account `default` that runs a shell script once."""
    container = {"name": "main", "image": IMAGE, "command": ["sh", "-ec", f"exec >/dev/termination-log 2>&1; {script}"]}
    spec = {"nodeName": NODE, "hostNetwork": True, "restartPolicy": "Never", "containers": [container]}
    authority = {
        "metadata": {"name": "kube-root-ca.crt", "namespace": namespace},
        "data": {"ca.crt": plane.authority.read_text()},
    }
    plane.apply(
        {"apiVersion": "v1", "kind": "ConfigMap", **authority},  # Its controller does not run.
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": namespace}, "spec": spec},
    )


def output_of(plane: ControlPlane, namespace: str, name: str) -> str:
    """Wait until a pod has succeeded, and return its output: 4 kB at most."""

    def end() -> Any:
        status = json.loads(plane.request("GET", f"/api/v1/namespaces/{namespace}/pods/{name}")[1])["status"]
        return next((each["state"].get("terminated") for each in status.get("containerStatuses", ())), None)

    try:
        ended = wait_until(end, f"the pod {name} ends", WAIT_SECONDS_MAX, poll_seconds=0.2)
    except AssertionError as error:
        error.add_note(events_of(plane, namespace))
        raise
    assert ended["exitCode"] == 0, ended
    return str(ended["message"])


def events_of(plane: ControlPlane, namespace: str) -> str:
    events = json.loads(plane.request("GET", f"/api/v1/namespaces/{namespace}/events")[1])["items"]
    return "\n".join(f"{each['reason']}: {each['message']}" for each in events)


def _kubelet_config() -> dict[str, object]:
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "featureGates": {"KubeletInUserNamespace": True},
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "enableServer": False,
        "healthzPort": 0,
        "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [],
        "failSwapOn": False,
        "makeIPTablesUtilChains": False,
        "localStorageCapacityIsolation": False,
        "evictionHard": {"memory.available": "1Mi"},
        "imageGCHighThresholdPercent": 100,
        "resolvConf": "",
        "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    }


def _image() -> bytes:
    """Return an archive as from `docker save`, with this machine's busybox and the libraries that it needs."""
    # The one on PATH may be a script that starts the unpacked program.
    busybox = subprocess.check_output(["busybox", "readlink", "/proc/self/exe"], text=True).strip()
    linked = subprocess.run(["ldd", busybox], capture_output=True, text=True, check=False).stdout
    files = {path.lstrip("/"): Path(path).read_bytes() for path in re.findall(r"/\S+", linked)}
    layer = _archive(files | {f"bin/{name}": Path(busybox).read_bytes() for name in ("sh", "sleep", "cat", "wget")})
    architecture = subprocess.run(["dpkg", "--print-architecture"], capture_output=True, text=True, check=True).stdout
    config = {
        "architecture": architecture.strip(),
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "86400"]},  # The command holds each pod's namespaces.
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]
    documents = {"manifest.json": manifest, "config.json": config}
    return _archive({name: json.dumps(each).encode() for name, each in documents.items()} | {"layer.tar": layer})


def _archive(files: Mapping[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
