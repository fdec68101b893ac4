"""The text of an invitation."""

import textwrap

import pytest

from conclave.client.errors import CommandError
from conclave.client.invitations import Invitation

INVITATION = Invitation("127.0.0.2", 8200, ("https://127.0.0.1:8200",), "sha256:" + "ab" * 32, "cd" * 16)
TEXT = INVITATION.text()


@pytest.mark.parametrize(
    "pasted",
    [TEXT, f' "{TEXT}"\r\n', textwrap.fill(TEXT, 30), TEXT.upper(), f"For a:\n{TEXT}", f"\x1b[200~{TEXT}\x1b[201~"],
    ids=range(6),
)
def test_an_invitation_survives_pasting(pasted):
    assert Invitation.parse(pasted) == INVITATION


def test_each_changed_character_and_each_cut_is_noticed():
    for at, old in enumerate(TEXT):
        for damaged in (TEXT[:at], TEXT[:at] + "ab"[old == "a"] + TEXT[at + 1 :]):
            with pytest.raises(CommandError, match="incomplete or altered"):
                Invitation.parse(damaged)


def test_an_invitation_never_leads_to_plain_http():
    with pytest.raises(CommandError, match="altered"):
        Invitation.parse(INVITATION._replace(members=("http://127.0.0.1:8200",)).text())


def test_an_invitation_may_rely_on_the_systems_cas():
    assert Invitation.parse(INVITATION._replace(fingerprint="").text()).fingerprint == ""


def test_an_invitation_does_not_show_its_secret():
    assert INVITATION.secret not in f"{INVITATION} {INVITATION!r}"
