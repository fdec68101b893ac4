import pytest

from tests.support.harness import wait_until

KEYS = {"plain": {}, "long": {"algorithm": "SHA512", "digits": 8, "period": 60, "skew": 0, "key_size": 21}}


@pytest.fixture(scope="module")
def moved(move):
    move.source.write("sys/mounts/totp", type="totp")
    for name, fields in KEYS.items():
        move.source.write(f"totp/keys/{name}", generate=True, issuer="Shop", account_name="ada", **fields)
    move.run()
    return move


@pytest.mark.parametrize("name", KEYS)
def test_a_key_has_the_same_settings_and_codes(moved, name):
    assert moved.target.read(f"totp/keys/{name}") == moved.source.read(f"totp/keys/{name}")
    code = f"totp/code/{name}"
    wait_until(lambda: moved.target.read(code)["code"] == moved.source.read(code)["code"], "both are in one period")


def test_the_report_counts_the_keys_and_has_no_findings(moved):
    assert moved.report["counts"]["totp_keys"] == len(KEYS)
    assert moved.findings("totp/") == {}
