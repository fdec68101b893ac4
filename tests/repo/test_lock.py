"""requirements.lock agrees with pyproject.toml, and names hashes but no index."""

import re
import runpy
import subprocess
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
SCRIPT = runpy.run_path(str(ROOT / "scripts/lock.py"))
HEADER, *ENTRIES = (ROOT / "requirements.lock").read_text().strip().split("\n\n")


def locked(groups: str) -> dict[str, str]:
    printed = subprocess.check_output([ROOT / "scripts/requirements", groups], text=True)
    return dict(re.findall(r"^(\S+)==(\S+)", printed, re.MULTILINE))


def test_the_lock_was_written_for_the_declared_requirements() -> None:
    assert SCRIPT["header"]().strip() == HEADER, "run `make lock`"


def test_each_group_gets_versions_that_it_allows() -> None:
    for group, lines in SCRIPT["groups"]().items():
        versions = locked(group)
        for requirement in map(Requirement, lines):
            assert versions[canonicalize_name(requirement.name)] in requirement.specifier, requirement


def test_each_entry_has_a_version_and_hashes_and_no_address() -> None:
    form = re.compile(r"# for [\w ]+\n[\w-]+==[^/@\n]+( \\\n    --hash=sha256:\w{64})+")

    assert [entry for entry in ENTRIES if not form.fullmatch(entry)] == []


def test_an_extra_adds_only_its_own_packages() -> None:
    assert locked("run,ldap").keys() - locked("run,").keys() == {"ldap3", "pyasn1"}
    assert "google-cloud-kms" not in locked("gcp")


def test_an_unknown_extra_is_rejected() -> None:
    with pytest.raises(subprocess.CalledProcessError):
        locked("run,postgres")
