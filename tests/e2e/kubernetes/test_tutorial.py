"""The tutorial's helm and kubectl, with a real API server. No pod runs here: tests/e2e/chart/test_pods.py does the rest."""

import os
from pathlib import Path

import pytest

from tests.e2e.chart.rendering import CHART
from tests.e2e.kubernetes.control_plane import ControlPlane
from tests.support.manual import blocks_of, follow_blocks

pytestmark = pytest.mark.suite("kubernetes")


def test_the_tutorial_installs_the_image_that_it_builds_and_creates_a_pod(tmp_path: Path) -> None:
    build, install, _, _, _, create, *_ = blocks_of("tutorials/kubernetes.md")
    plane = ControlPlane(tmp_path)
    variables = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "KUBECONFIG": str(plane.kubeconfig)}
    (tmp_path / "deploy").symlink_to(CHART.parents[1])
    scripts = [
        build.commands.replace("docker", "echo"),
        create.commands,  # before there is a webhook, whose injector would not run
        install.commands.replace("--wait", "--no-hooks"),
    ]

    with plane.started():
        built, created, installed = follow_blocks(scripts, variables)
        servers = plane.json("get", "statefulset/vault", "--namespace=vault")

    install.check(installed)
    create.check(created)
    assert servers["spec"]["template"]["spec"]["containers"][0]["image"] in built.split()
