"""The stored form of a role."""

from msgspec import msgpack

from conclave.core.state.role import ROLE_KEY, Mode, Role


def test_the_record_keeps_its_key_and_its_bytes():
    role = Role(Mode.SECONDARY, "main", "id", is_demoting=True, last_segment=7)

    assert ROLE_KEY.hex() == "9ce0f98cb4d141b9360f1dfc9f7e02a89de61102247857d7f66ac708684634fe"
    assert msgpack.decode(b"\x95\xa9secondary\xa4main\xa2id\xc3\x07", type=Role) == role
