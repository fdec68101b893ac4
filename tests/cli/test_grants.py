"""The commands for grants and members. `tests/system/access/grants/` has the server's part."""

import pytest


@pytest.mark.parametrize("value", ["", " "])
@pytest.mark.parametrize(
    ("line", "flag"),
    [
        ("access grant ada read secret/shop/", "-approval"),
        ("access grant ada read secret/shop/", "-ttl"),
        ("access grant ada read secret/shop/", "-group"),
        ("access remove ada secret/shop/", "-group"),
        ("group add-member staff ada", "-provider"),
        ("group remove-member staff ada", "-provider"),
    ],
)
def test_an_empty_flag_is_rejected_before_any_request(shell, server, line, flag, value):
    runs = [shell(*line.split(), "-yes", *words) for words in ([f"{flag}={value}"], [flag, value])]

    assert [(run.code, f"{flag} must not be empty" in run.err) for run in runs] == [(1, True)] * 2
    assert not server.seen
