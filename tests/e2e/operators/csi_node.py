"""One node of Kubernetes, as the CSI provider sees it: the chart's DaemonSet, and an imitation of the driver.

The containers are processes with the chart's arguments and variables, in which each mount path is replaced by a directory.
The imitation sends what version 1.6 of the Secrets Store CSI driver sends.
"""

import contextlib
import json
import re
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

import grpc
import yaml

from conclave.formats.protobuf import message
from tests.e2e.chart.rendering import CHART
from tests.e2e.operators.kubernetes import NAMESPACE
from tests.e2e.operators.site import WAIT_SECONDS_MAX, Site
from tests.kubernetes.api_server import Json
from tests.support.harness import conclave, free_ports, wait_until
from tests.support.programs import program

RELEASE = "vault"
"""The name of the release, and of its namespace."""
CRD = """\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: secretproviderclasses.secrets-store.csi.x-k8s.io
spec:
  group: secrets-store.csi.x-k8s.io
  scope: Namespaced
  names: {kind: SecretProviderClass, plural: secretproviderclasses}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties:
                provider: {type: string}
                parameters: {type: object, additionalProperties: {type: string}}
"""
CLASSES = f"/apis/secrets-store.csi.x-k8s.io/v1/namespaces/{NAMESPACE}/secretproviderclasses"
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
_SERVICE = f"https://{RELEASE}.{RELEASE}.svc:8200"
_Request = message("MountRequest", attributes=(1, str), secrets=(2, str), target_path=(3, str), permission=(4, str))
_Version = message("ObjectVersion", id=(1, str), version=(2, str))
_File = message("File", path=(1, str), contents=(3, bytes))
_Response = message("MountResponse", object_version=(1, [_Version]), files=(3, [_File]))


class MountFailed(Exception):
    """The provider has returned an error. The driver then keeps a pod's files."""


class Node:
    """The pod of the DaemonSet that these flags of `helm` give.

    Args:
        agent: stands for the sidecar's command `vault`.
    """

    def __init__(self, site: Site, *flags: str, agent: Sequence[str] = tuple(conclave())) -> None:
        self._site, self._agent = site, agent
        command = [str(program("helm")), "template", RELEASE, str(CHART), f"--namespace={RELEASE}", *flags]
        rendered = filter(None, yaml.safe_load_all(site.plane.run(*command)))
        objects = [each for each in rendered if "-csi-provider" in each["metadata"]["name"]]
        site.plane.apply(*objects)
        [self._spec] = [each["spec"]["template"]["spec"] for each in objects if each["kind"] == "DaemonSet"]
        self.directory = site.plane.pod_directory(RELEASE, self._spec["serviceAccountName"])
        self._sidecar = contextlib.ExitStack()

    @contextlib.contextmanager
    def running(self) -> Iterator[Node]:
        self.update_volumes()
        provider, *sidecars = self._spec["containers"]
        health = f"--health-addr=127.0.0.1:{free_ports(1)[0]}"
        with self._sidecar, self._container(provider, "vault-csi-provider", health):
            if sidecars:
                self.restart_sidecar()
            _wait_listening(self.directory / "providervol" / "vault.sock")
            yield self

    def restart_sidecar(self) -> None:
        """Kill the agent, and start it again with the same volumes."""
        self._sidecar.close()
        self._sidecar.enter_context(self._container(self._spec["containers"][1], *self._agent))
        _wait_listening(self.directory / "agent-unix-socket" / "agent.sock")

    def update_volumes(self) -> None:
        """Write the current ConfigMaps and Secrets to their volumes, as the kubelet does."""
        for volume in self._spec["volumes"]:
            (directory := self.directory / volume["name"]).mkdir(exist_ok=True)
            for name, text in self._content_of(volume).items():
                (directory / "..new").write_text(text)
                (directory / "..new").replace(directory / name)

    def mount(self, pod_name: str, token: str = "") -> dict[str, str]:
        """Return the files of a pod's volume. The kubelet sends a token only if the driver has `tokenRequests`."""
        pod = self._get(f"{PODS}/{pod_name}")
        [own] = [each["csi"]["volumeAttributes"] for each in pod["spec"]["volumes"] if "csi" in each]
        spec = self._get(f"{CLASSES}/{own['secretProviderClass']}")["spec"]
        of_kubelet = {f"pod.{key}": pod["metadata"][key] for key in ("name", "namespace", "uid")}
        of_kubelet |= {"serviceAccount.name": pod["spec"]["serviceAccountName"], "ephemeral": "true"}
        of_kubelet |= {"serviceAccount.tokens": json.dumps({"vault": {"token": token}})} if token else {}
        attributes = spec["parameters"] | own | {f"csi.storage.k8s.io/{key}": of_kubelet[key] for key in of_kubelet}
        request = _Request(attributes=json.dumps(attributes), secrets="null", target_path="/mount", permission="420")
        with grpc.insecure_channel(f"unix:{self.directory}/providervol/{spec['provider']}.sock") as channel:
            call = channel.unary_unary("/v1alpha1.CSIDriverProvider/Mount")
            try:
                response = _Response.FromString(call(request.SerializeToString(), timeout=WAIT_SECONDS_MAX))
            except grpc.RpcError as error:
                raise MountFailed(error.details()) from None
        files = {each.path: each.contents.decode() for each in response.files}
        assert all(files.values()), "a file is empty"
        assert {each.id for each in response.object_version if each.version} == files.keys(), "the HMAC key is missing"
        return files

    def _container(self, container: Json, *command: str) -> contextlib.AbstractContextManager[object]:
        variables = {each["name"]: self._value_of(each, container) for each in container["env"]}
        arguments = [self._localized(each, container) for each in container["args"]]
        return self._site.plane.container(self.directory, [*command, *arguments], **variables)

    def _value_of(self, variable: Json, container: Json) -> str:
        if "value" in variable:
            return self._localized(variable["value"], container)
        source = variable["valueFrom"]["secretKeyRef"]
        return self._site.secret(source["name"], RELEASE)[source["key"]]

    def _content_of(self, volume: Json) -> dict[str, str]:
        if source := volume.get("secret"):
            data = self._site.secret(source["secretName"], RELEASE)
            return {each["path"]: data[each["key"]] for each in source["items"]} if "items" in source else data
        if source := volume.get("configMap"):
            data = self._get(f"/api/v1/namespaces/{RELEASE}/configmaps/{source['name']}")["data"]
            return {name: self._localized(text, self._spec["containers"][1]) for name, text in data.items()}
        return {}

    def _localized(self, text: str, container: Json) -> str:
        places = {each["mountPath"]: str(self.directory / each["name"]) for each in container["volumeMounts"]}
        places[_SERVICE] = self._site.vault.address
        pattern = "|".join(map(re.escape, places))
        return re.sub(rf'({pattern})(?=[/"]|$)', lambda found: places[found[0]], text)

    def _get(self, path: str) -> Json:
        status, text = self._site.plane.request("GET", path)
        assert status == 200, text
        return dict(json.loads(text))


def _wait_listening(path: Path) -> None:
    def is_listening() -> bool:
        with socket.socket(socket.AF_UNIX) as client:
            return client.connect_ex(str(path)) == 0

    wait_until(is_listening, f"a program listens at {path.name}", WAIT_SECONDS_MAX, poll_seconds=0.1)
