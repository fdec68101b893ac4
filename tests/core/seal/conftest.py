"""A state with only a keyring, and the keys of its node."""

import hmac

import pytest

from conclave.core.seal.keys import Keys
from tests.support.bare_state import bare_view
from tests.support.keyrings import ROOT_KEY


@pytest.fixture
def view():
    return bare_view(1)


@pytest.fixture
def keys(view):
    return Keys(ROOT_KEY, view.barrier)


@pytest.fixture
def compared(monkeypatch):
    """The pairs that were compared in constant time."""
    pairs, compare = [], hmac.compare_digest
    monkeypatch.setattr(hmac, "compare_digest", lambda *pair: pairs.append(pair) or compare(*pair))
    return pairs
