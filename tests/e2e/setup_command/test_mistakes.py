"""Slips of an operator who runs `setup`."""

import pytest

from tests.e2e.setup_command.conftest import CONCLAVE, FOUND
from tests.support.terminal import converse

pytestmark = pytest.mark.slow


def test_a_stray_enter_does_not_void_the_shown_keys(box):
    code, shown = converse([*CONCLAVE, *box.setup_words, *FOUND], {"Have you stored": ["", "y"]}, **box.options)

    assert (code, shown.count("Unseal Key 1")) == (0, 1), shown


def test_ctrl_c_at_the_shown_keys_says_that_they_are_void(box):
    code, shown = converse([*CONCLAVE, *box.setup_words, *FOUND], {"Have you stored": ["\x03", "n"]}, **box.options)

    assert code == 1
    assert "Discard these keys" in shown
