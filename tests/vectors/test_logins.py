"""Golden bytes of what auth methods and tokens keep, and of the same records as commit 29b59de wrote them."""

import msgspec
from msgspec import Struct, structs

from conclave.core.routing.mounts import LockoutSettings
from conclave.core.tokens.origins import EndedSelectors, Origin, Selector
from conclave.core.tokens.store import Holding, TokenRecord
from conclave.methods.approle.method import Role, SecretId
from conclave.methods.userpass.method import User
from conclave.sdk.engine import TokenParameters

PARAMETERS = TokenParameters(["p"], 1, 2, 3, 4, 5, ["10.0.0.0/8"], no_default_policy=True, type="batch")
FIRST_NINE = "91a170" + "0102030405" + "91aa31302e302e302e302f38" + "c3" + "a56261746368"
OLDER, NEWER = "99" + FIRST_NINE, "9c" + FIRST_NINE + "c290" + "80"


def holds(written: str, value: Struct) -> bool:
    """Whether bytes are the record, in both directions."""
    same = msgspec.msgpack.decode(bytes.fromhex(written), type=type(value)) == value
    return same and msgspec.msgpack.encode(value).hex() == written


def test_a_user_has_this_layout() -> None:
    assert holds("94a168" + NEWER + "c3" + "c40164", User("h", PARAMETERS, shows_policies=True, replaced_digest=b"d"))


def test_a_role_has_this_layout() -> None:
    assert holds("99a169a16b" + NEWER + "c291a1630607c3a168", Role("i", "k", PARAMETERS, False, ["c"], 6, 7, True, "h"))


def test_users_and_roles_of_the_first_release_are_read() -> None:
    user = msgspec.msgpack.decode(bytes.fromhex("93a168" + OLDER + "c3"), type=User)
    role = msgspec.msgpack.decode(bytes.fromhex("98a169a16b" + OLDER + "c291a1630607c3"), type=Role)

    assert user.parameters == role.parameters == PARAMETERS


def test_parameters_without_alias_metadata_are_read() -> None:
    assert msgspec.msgpack.decode(bytes.fromhex("9b" + FIRST_NINE + "c290"), type=TokenParameters) == PARAMETERS


def test_a_secret_id_has_this_layout() -> None:
    fields, secret = "a161010203040581a16ba17691a16391a174", SecretId("a", 1, 2, 3, 4, 5, {"k": "v"}, ["c"], ["t"])

    assert holds("9a" + fields + "06", structs.replace(secret, granted_ns=6))
    assert msgspec.msgpack.decode(bytes.fromhex("99" + fields), type=SecretId) == secret


def test_a_token_has_this_layout() -> None:
    record = TokenRecord(
        name="n",
        accessor="a",
        policies=["p"],
        path="auth/up/login/bob",
        created_ns=1,
        ttl_seconds=2,
        expires_ns=3,
        explicit_max_ttl_seconds=4,
        period_seconds=5,
        num_uses=6,
        parent="q",
        is_renewable=True,
        display_name="up-bob",
        meta={"username": "bob"},
        entity_id="e",
        role="r",
        renewed_ns=7,
        bound_cidrs=["c"],
        max_ttl_seconds=8,
    )

    fields = (
        "a16ea16191a170b1617574682f75702f6c6f67696e2f626f62010203040506a171a773657276696365c3a675702d626f62"
        "81a8757365726e616d65a3626f62a165a1720791a163c208"
    )
    of_format_2 = structs.replace(record, has_lease=True, evidence="x")
    of_protocol_3, more = structs.replace(of_format_2, namespace_id="n"), "c3" + "a178" + "a16e"
    imported = structs.replace(of_protocol_3, groups=["g"], stored_lease_id="l", is_imported=True)
    of_protocol_5 = fields + more + "91a167" + "a16c" + "c3"
    created = structs.replace(imported, creator_ids=("e",))
    of_format_10, latest = of_protocol_5 + "91a165" + "09", structs.replace(created, imported_ns=9)
    holding = Holding("r", ("g",), ("e",))
    newest = structs.replace(latest, holding=holding, origins=(Origin("p", {"k": "v"}, "r"),))
    assert holds("dc001f" + of_format_10 + "93a17291a16791a165" + "9193a17081a16ba176a172", newest)
    assert msgspec.msgpack.decode(bytes.fromhex("dc001d" + of_format_10), type=TokenRecord) == latest
    assert msgspec.msgpack.decode(bytes.fromhex("dc001c" + of_protocol_5 + "91a165"), type=TokenRecord) == created
    assert msgspec.msgpack.decode(bytes.fromhex("dc001b" + of_protocol_5), type=TokenRecord) == imported
    assert msgspec.msgpack.decode(bytes.fromhex("dc0018" + fields + more), type=TokenRecord) == of_protocol_3
    assert msgspec.msgpack.decode(bytes.fromhex("dc0017" + fields + "c3" + "a178"), type=TokenRecord) == of_format_2
    assert msgspec.msgpack.decode(bytes.fromhex("dc0015" + fields), type=TokenRecord) == record  # of the first release


def test_the_auth_methods_with_deletions_have_this_layout() -> None:
    assert holds(
        "919293a170a16bc393a170c0c2", EndedSelectors([Selector("p", "k", is_case_sensitive=True), Selector("p")])
    )


def test_lockout_settings_have_this_layout() -> None:
    assert holds("94010203c3", LockoutSettings(1, 2, 3, is_disabled=True))
