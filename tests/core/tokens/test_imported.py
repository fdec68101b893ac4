"""Reading the tokens of an imported server."""

import pytest
from msgspec import structs

from conclave.core.tokens.imported import BatchToken, open_batch, token_id_in
from tests.support.bare_views import SECOND, at
from tests.support.source_tokens import KEYS, batch_form, jwt_form, long_form, message, text_of

ID = "hvs." + "x" * 24
PLAIN = BatchToken(["a"], "auth/token/create", at(-60), at(40), "", {})


def entries(**values):
    return [message({1: name.encode(), 2: value.encode()}) for name, value in values.items()]


WITH_ID = {
    "plain": f" {ID}\n",
    "long": f" {long_form(ID)}\n",
    "the longest integer": long_form(ID, rest=message({4: 2**64 - 1})),
    "the last of a repeated field": long_form("other", rest=message({3: message({1: ID.encode()})})),
    "JWT": jwt_form(ID),
    "the longest JWT": jwt_form(ID).ljust(2048, "A"),
}
WITHOUT_ID = {
    "an empty id": long_form("", bytes(64)),
    "another prefix": "x" + long_form(ID),
    "not base64": long_form(ID).replace("AAAA", "AA!!!!AA"),
    "truncated bytes": long_form(ID, rest=b"\x22\x02a"),
    "a truncated integer": long_form(ID, rest=b"\x20\x80"),
    "too long an integer": long_form(ID, rest=b"\x20" + b"\x80" * 10 + b"\0"),
    "another type of field": long_form(ID, rest=b"\x25\0"),
    "another type of JWT": jwt_form(ID, "wrapping2"),
    "another header": "x" + jwt_form(ID),
    "four parts": jwt_form(ID) + ".a",
    "no claims": "eyJ." + text_of(b"[" * 99) + ".a",
    "too long a JWT": jwt_form(ID).ljust(2049, "A"),
}


@pytest.mark.parametrize("case", WITH_ID)
def test_the_id_is_found_in_each_form(case):
    assert token_id_in(WITH_ID[case]) == ID


@pytest.mark.parametrize("case", WITHOUT_ID)
def test_a_malformed_text_is_its_own_id(case):
    assert token_id_in(WITHOUT_ID[case]) == WITHOUT_ID[case]


def test_the_long_form_has_65_to_256_characters():
    texts = [long_form(ID, bytes(length)) for length in range(160)]

    assert [token_id_in(text) for text in texts] == [ID if 64 < len(text) <= 256 else text for text in texts]


def test_all_fields_of_a_batch_token_are_read():
    fields = {3: long_form(ID).encode(), 4: [b"a", b"b"], 5: b"p", 6: entries(k="v", l=""), 7: b"d", 12: b"r", 14: b"e"}

    token = open_batch(batch_form(fields | {15: [b"10.0.0.1/32", b"::/0"], 16: b"team01"}), KEYS)

    assert token == BatchToken(
        ["a", "b"], "p", at(-60), at(40), "team01", {"k": "v", "l": ""}, ID, "d", "r", "e", ["10.0.0.1", "::/0"]
    )


@pytest.mark.parametrize(
    "changes",
    [{4: [b"a", b"root"]}, {18: 1}, {18: 3}, {10: 0}, {10: []}, {20: b"path"}, {21: 1}, {15: b"nowhere"}, {5: b"\xff"}],
    ids=[
        "root",
        "service",
        "unknown type",
        "zero TTL",
        "no TTL",
        "inline policy",
        "no entity policies",
        "bad range",
        "bad text",
    ],
)
def test_a_batch_token_whose_limits_cannot_be_kept_is_rejected(changes):
    assert open_batch(batch_form(changes), KEYS) is None


@pytest.mark.parametrize("how", [{"key": bytes(32)}, {"header": b"\0\0\0\x01\x02"}, {"header": b"\0\0\0\x02\x01"}])
def test_a_batch_token_needs_the_right_key_term_and_version(how):
    assert open_batch(batch_form(**how), KEYS) is None


def test_a_batch_token_from_after_the_import_is_rejected_by_the_time_of_this_cluster():
    in_time, late = (structs.replace(KEYS, ahead_ns=60 * SECOND + more_ns) for more_ns in (0, 1))

    assert open_batch(batch_form(), in_time) == structs.replace(PLAIN, created_ns=at(0), expires_ns=at(100))
    assert open_batch(batch_form(), late) is None


@pytest.mark.parametrize(("more", "scope"), [({}, "openid"), ({"scopes": "a b"}, "openid a b")])
def test_an_access_token_of_an_oidc_provider_gets_no_policies_and_no_entity(more, scope):
    fields = {5: b"oidc/provider/p", 6: entries(k="v", sub="other"), 14: b"e", 16: b"team01", 20: b"path", 21: 1}

    token = open_batch(batch_form(fields | {19: entries(client_id="c", **more)}), KEYS)

    meta = {"k": "v", "client_id": "c", "sub": "e", "scope": scope}
    assert token == BatchToken([], "identity/oidc/provider/p", at(-60), at(40), "team01", meta)


@pytest.mark.parametrize(
    ("path", "internal"), [("oidc/provider/p", []), ("auth/oidc/provider/p", entries(client_id="c"))]
)
def test_an_access_token_needs_both_its_path_and_a_client(path, internal):
    assert open_batch(batch_form({5: path.encode(), 19: internal}), KEYS) == structs.replace(PLAIN, path=path)
