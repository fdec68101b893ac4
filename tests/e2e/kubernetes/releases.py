"""A Helm release in a namespace of its own."""

import json
from pathlib import Path
from typing import Any

from tests.e2e.chart.rendering import CHART
from tests.e2e.kubernetes.control_plane import ControlPlane

(RELEASED_CHART,) = Path(__file__).parent.glob("conclave-*.tgz")
CHARTS = {"released": RELEASED_CHART, "present": CHART}


class Release:
    """The release `vault`. Values are arguments of --set, or flags."""

    def __init__(self, cluster: ControlPlane) -> None:
        self.cluster = cluster
        self.namespace = cluster.new_namespace()

    def helm(self, *arguments: str) -> str:
        return self.cluster.run("helm", *arguments, f"--namespace={self.namespace}")

    def install(self, *values: str, chart: Path = CHART) -> str:
        return self.helm("install", "vault", str(chart), *_flags(values))

    def upgrade(self, *values: str) -> str:
        """Upgrade to the present chart, and return the notes."""
        return self.helm("upgrade", "vault", str(CHART), *_flags(values))

    def uninstall(self) -> None:
        self.helm("uninstall", "vault", "--ignore-not-found")

    def statuses(self) -> list[str]:
        """Return the status of each revision. Helm stores one before it applies anything."""
        return [each["status"] for each in json.loads(self.helm("history", "vault", "--output=json"))]

    def kubectl(self, *arguments: str) -> str:
        return self.cluster.run("kubectl", *arguments, f"--namespace={self.namespace}")

    def get(self, name: str) -> Any:
        return self.cluster.json("get", name, f"--namespace={self.namespace}")

    def wait_for(self, name: str) -> None:
        self.cluster.wait_for("get", name, f"--namespace={self.namespace}")


def _flags(values: tuple[str, ...]) -> list[str]:
    return [each if each.startswith("--") else f"--set={each}" for each in values]
