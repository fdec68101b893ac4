"""Keeps servers and Debian's programs out of `make test-unit`."""

is_active = False


def forbid() -> None:
    assert not is_active, "this test needs the marker `servers`"
