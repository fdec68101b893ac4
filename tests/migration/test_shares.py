import base64
import json
from random import Random

import pytest

from conclave.formats.text import TextError
from conclave.migration.errors import Unreadable
from conclave.migration.shares import ShareSeal, read_shares
from tests.support.vault_snapshots import Keys

KEYS = Keys(random=Random(1).randbytes)
BASE64, HEX = KEYS.shares_base64, [share.hex() for share in KEYS.shares]
INIT = "".join(f"Unseal Key {number}: {share}\n" for number, share in enumerate(BASE64, 1)) + (
    "\nInitial Root Token: hvs.abc\n\nVault initialized with 3 key shares and a key threshold of 2. Please securely\n"
)
FORMS = {
    "base64": "\n".join(BASE64),
    "hex": "\n".join(HEX).upper() + "\n",
    "mixed, with spaces and a comment": f"# ours\n\n  {BASE64[0]}\t\n\u00a0{HEX[1]}\n\n'{BASE64[2]}',\n \n",
    "operator init": INIT,
    "in colour": "".join(f"\x1b[0m{line}\x1b[0m\n" for line in INIT.splitlines()),
    "operator rekey": "Rekey operation nonce: 1\n\n" + INIT.replace("Unseal Key", "Key"),
    "operator init as JSON": json.dumps(
        {"unseal_keys_b64": BASE64, "unseal_keys_hex": HEX, "recovery_keys_b64": [], "root_token": "hvs.abc"}, indent=2
    ),
    "sys/init": json.dumps({"keys": HEX, "keys_base64": BASE64}),
    "a new namespace": json.dumps({"data": {"key_shares": HEX}}),
    "a list": json.dumps(BASE64),
}
PGP = base64.b64encode(b"\xc1" + Random(1).randbytes(380)).decode()


@pytest.mark.parametrize(("encoding", "end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
@pytest.mark.parametrize("form", FORMS)
def test_each_form_gives_the_same_shares(tmp_path, form, encoding, end):
    (tmp_path / "keys").write_bytes(FORMS[form].replace("\n", end).encode(encoding))

    assert read_shares(tmp_path / "keys") == KEYS.shares


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (" \n", "no key shares"),
        ('{"root_token": "hvs.abc"}', "no key shares"),
        (f"{BASE64[0]}\n{BASE64[1][:-4]}", "line 2 is not one key share"),
        (" ".join(HEX * 2), "line 1 is not one key share"),
        (json.dumps([HEX[0], 5]), "entry 2 is not one key share"),
        (FORMS["sys/init"][:-9], "not valid JSON"),
        ("[" * 100_000, "not valid JSON"),
        (f"Unseal Key 1: {PGP}", "encrypted with PGP"),
        (INIT.replace("Unseal", "Recovery"), "recovery keys"),
        (json.dumps({"unseal_keys_b64": [], "recovery_keys_b64": BASE64}), "recovery keys"),
    ],
    ids=range(10),
)
def test_a_fault_is_named_without_quoting_a_share(tmp_path, text, problem):
    (tmp_path / "keys").write_text(text)

    with pytest.raises(TextError, match=problem) as raised:
        read_shares(tmp_path / "keys")

    assert not any(share[:12] in str(raised.value) for share in BASE64 + HEX)


def test_the_error_about_a_very_long_name_is_short_and_keeps_its_cause():
    with pytest.raises(Unreadable, match=r"^namespace a{,1000}…a{,1000}/ needs 2 key shares, but got 0$"):
        ShareSeal([], 2, f"namespace {'a' * 100_000}/")


def test_a_cause_between_two_very_long_names_is_kept():
    assert " has its own seal; skip " in str(Unreadable("{0} has its own seal; skip {0}".format("a" * 5000)))
    assert len(str(Unreadable("a " * 5000))) == 2001


def test_a_repeated_share_is_harmless_if_there_are_enough():
    assert ShareSeal([*KEYS.shares[:2], KEYS.shares[0]], 2).unseal_key == KEYS.unseal_key


@pytest.mark.parametrize(
    ("shares", "message"),
    [
        (KEYS.shares[:1], "needs 2 key shares, but got 1$"),
        (KEYS.shares[:1] * 2, "but got 1 .a repeated share counts once"),
        ([KEYS.shares[0], KEYS.unseal_key], "do not open the snapshot"),
        ([KEYS.shares[0], bytes(32) + KEYS.shares[0][-1:]], "do not open the snapshot"),
    ],
)
def test_shares_that_cannot_be_combined_are_rejected(shares, message):
    with pytest.raises(Unreadable, match=message):
        ShareSeal(shares, 2)
