"""What the configuration says reaches the parts."""

from conclave.config.schema import InmemStorage, Listener, ServerConfig, UserLockout
from conclave.core.routing.mounts import LockoutSettings
from conclave.server.settings import lockouts

LISTENERS = (Listener(),)


def test_configured_lockouts_count_and_less_than_a_second_is_not_the_default() -> None:
    wanted = UserLockout(lockout_threshold=2, lockout_duration_seconds=0.5)
    config = ServerConfig(storage=InmemStorage(), listener=LISTENERS, user_lockout={"userpass": wanted})

    made = lockouts(config)

    assert made.rules("userpass") == LockoutSettings(2, 1, 900, is_disabled=False)
    assert made.rules("approle") == LockoutSettings(5, 900, 900, is_disabled=False)


def test_lockouts_can_be_disabled_as_a_whole() -> None:
    config = ServerConfig(storage=InmemStorage(), listener=LISTENERS, disable_user_lockout=True)

    assert lockouts(config).rules("userpass").is_disabled
