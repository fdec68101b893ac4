"""Logins to tokens with flags and errors that SoftHSM does not have."""

from unittest.mock import Mock

import pkcs11
import pytest
from pkcs11 import TokenFlag

from conclave.system.external_keys.calls import Login
from conclave.system.external_keys.hsm_process import _log_in

LOGIN = Login("lib.so", "1234", None, "token", "", encrypts_in_token=False)


def token_with(flags, *results):
    return Mock(flags=TokenFlag(flags), open=Mock(side_effect=results))


@pytest.mark.parametrize("flags", [TokenFlag.USER_PIN_FINAL_TRY, TokenFlag.USER_PIN_LOCKED])
def test_the_last_attempt_is_never_used(flags):
    assert _log_in(token := token_with(flags), LOGIN).fault == "session"
    assert not token.open.called


@pytest.mark.parametrize(
    ("flags", "error"), [(0, pkcs11.PKCS11Error), (TokenFlag.USER_PIN_COUNT_LOW, pkcs11.DeviceError)]
)
def test_an_unclear_failure_is_a_rejection(flags, error):
    assert _log_in(token_with(flags, Mock(), error), LOGIN).fault == "pin"


@pytest.mark.parametrize(
    "results", [[pkcs11.PKCS11Error], [Mock(), pkcs11.DeviceError], [Mock(), pkcs11.SessionClosed]]
)
def test_an_unreachable_token_has_rejected_nothing(results):
    with pytest.raises(results[-1]):
        _log_in(token_with(0, *results), LOGIN)
