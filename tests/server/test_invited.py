"""How the server recognises the configuration of an invited node."""

from pathlib import Path

import pytest

from conclave.server.settings import SETUP_STATE, is_invited
from conclave.setup.invitation import Admission
from conclave.setup.progress import Progress


@pytest.mark.parametrize("name", ["", "conclave.hcl"])
def test_a_node_is_invited_once_setup_has_recorded_an_admission(tmp_path, name):
    paths = [str(tmp_path / name)]
    assert not is_invited(paths)

    Progress().save(tmp_path / SETUP_STATE)
    assert not is_invited(paths)

    Progress(admission=Admission(cluster_name="a", api_addresses=())).save(tmp_path / SETUP_STATE)
    assert is_invited(paths)


@pytest.mark.parametrize("content", ["", "[]", "{}"])
def test_a_damaged_record_counts_as_an_invitation(tmp_path, content):
    (tmp_path / SETUP_STATE).write_text(content)

    assert is_invited([str(tmp_path)])


def test_a_record_that_only_root_can_read_counts_as_an_invitation(tmp_path, monkeypatch):
    def refuse(_):
        raise PermissionError

    Progress().save(tmp_path / SETUP_STATE)
    monkeypatch.setattr(Path, "read_bytes", refuse)

    assert is_invited([str(tmp_path)])
