"""`login -method=azure` without its library. `tests/e2e/providers/test_azure.py` has whole logins."""

import sys

import pytest


@pytest.mark.own_process  # A lazy import is resolved only once.
def test_a_missing_extra_is_named(shell, monkeypatch):
    monkeypatch.setitem(sys.modules, "azure.identity", None)

    run = shell("login", "-method=azure", "role=r", "authenticate_from_environment=true")

    assert "the extra 'azure'" in run.err
