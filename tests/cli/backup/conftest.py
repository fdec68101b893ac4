"""A real node for the commands of `conclave backup`."""

import tempfile

import pytest

from conclave.cli.backup.archives import CONFIG
from tests.support.harness import Cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    settings = (
        f'unsafe_allow_api_audit_creation = true\nsnapshots {{ allowed_paths = ["{tmp_path_factory.getbasetemp()}"] }}'
    )
    with Cluster(tmp_path_factory.mktemp("node"), "a", more_config=settings, is_forked=True) as one:
        one.start()
        yield one


@pytest.fixture
def scratch(tmp_path, monkeypatch):
    """The directory for temporary files, which every command must leave empty."""
    (directory := tmp_path / "scratch").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    monkeypatch.setenv("TMPDIR", str(directory))
    yield directory
    assert list(directory.iterdir()) == []


@pytest.fixture
def backup(shell, cluster, scratch):
    """Run `conclave backup` at the node, which has no archive yet."""
    del scratch
    shell.set(BAO_ADDR=cluster.nodes[0].address, BAO_TOKEN=cluster.token)
    shell.unset("AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL_S3")
    yield lambda *words, **options: shell("backup", *map(str, words), **options)
    for name in ("offsite", "second"):
        cluster.insist(cluster.leader(), "DELETE", f"{CONFIG}/{name}")


@pytest.fixture
def place(tmp_path):
    return tmp_path / "my archive"
