"""A stand-in for the controllers of Kubernetes: pods from templates, their names, and the endpoints of Services."""

import itertools
import os
import random
from pathlib import Path

from tests.e2e.chart.pods import GATEWAY, NETWORK, Pod
from tests.e2e.chart.rendering import render
from tests.kubernetes.api_server import NAMESPACE, ApiServer, Json
from tests.kubernetes.proxy import Address

_HOSTS = itertools.count(2)


class Release:
    """The release `vault`. Every new pod gets a new address."""

    def __init__(self, api: ApiServer, machine: Path) -> None:
        self.api, self.machine = api, machine
        self.image = os.environ["CHART_IMAGE"]
        self.pods: dict[str, Pod] = {}

    def apply(self, *values: str | Path) -> None:
        repository, _, tag = self.image.rpartition(":")
        for manifest in render(f"global.image.repository={repository},global.image.tag={tag}", *values).values():
            self.api.apply(manifest)

    def install(self, *values: str | Path) -> list[Pod]:
        self.apply(*values)
        replicas = self.api.objects["statefulsets", "vault"]["spec"]["replicas"]
        return [self.start_from("statefulsets", "vault", f"vault-{number}") for number in range(replicas)]

    def start_from(self, resource: str, owner: str, name: str) -> Pod:
        """Start a pod from the template of a StatefulSet, Deployment or Job."""
        spec = self.api.objects[resource, owner]["spec"]
        claims = [each["metadata"]["name"] for each in spec.get("volumeClaimTemplates", [])]
        volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": f"{claim}-{name}"}} for claim in claims]
        pod = spec["template"]["spec"]
        added = {"volumes": pod.get("volumes", []) + volumes, "subdomain": spec.get("serviceName")}
        return self.start({"metadata": spec["template"]["metadata"] | {"name": name}, "spec": pod | added})

    def start(self, manifest: Json) -> Pod:
        """Start a pod in place of the one with its name."""
        if earlier := self.pods.get(manifest["metadata"]["name"]):
            earlier.kill()
        pod = Pod(self.api, manifest, f"{NETWORK}{next(_HOSTS)}", self.machine)
        self.pods[pod.name] = pod
        members = [each for each in self.pods.values() if each.spec.get("subdomain")]
        names = {"vault": GATEWAY} | {f"{each.name}.{each.spec['subdomain']}": each.address for each in members}
        lines = [f"{address} {name} {name}.{NAMESPACE}.svc\n" for name, address in names.items()]
        (self.machine / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))
        pod.start()
        return pod

    def endpoints(self, service: str) -> list[Pod]:
        spec = self.api.objects["services", service]["spec"]
        selected = {each["metadata"]["name"] for each in self.api.all("pods", spec["selector"])}
        pods = [pod for pod in list(self.pods.values()) if pod.name in selected]
        return [
            pod for pod in pods if spec.get("publishNotReadyAddresses") or (pod.is_ready and not pod.is_terminating)
        ]

    def route(self, service: str) -> Address | None:
        """Return the target of a new connection to a Service."""
        pods, port = self.endpoints(service), self.api.objects["services", service]["spec"]["ports"][0]["targetPort"]
        return (random.choice(pods).address, port) if pods else None

    def close(self) -> None:
        for pod in self.pods.values():
            pod.kill()
