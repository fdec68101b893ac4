"""The second factor of a login: a one-time code, or a push to Okta Verify, for which the login waits.

A push may show three numbers, of which the user must tap the right one. Okta tells that number to this server, while the
client still waits for the response to its login. So the client sends a random *nonce* with the login, and reads the number
from `verify/NONCE` in a second request. Logins and that path both run on the leader, so the numbers are only in its memory.

A `Transaction` here is Okta's state of one login (`api.py`), not a transaction of the storage.
"""

import asyncio
import re
from contextlib import suppress
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.methods.okta.api import Factor, OktaApi, Transaction
from conclave.sdk import InvalidRequest, MountContext, Unavailable, confidential
from conclave.sdk.connectors.deadlines import seconds_left, within
from conclave.sdk.errors import TooManyRequests

PUSH_SHARE: Final = 0.95
"""The share of the request's remaining time for which a login waits for a push. The rest is for reading the groups."""
POLL_SECONDS: Final = 1.0
POLL_SECONDS_MAX: Final = 15.0
"""After this, a poll without a response is replaced by the next."""
PUSHES_MAX: Final = 256
"""Limit of a mount's logins that wait at the same time."""
NONCE_CHARACTERS_MAX: Final = 128
PROVIDERS: Final = ("GOOGLE", "OKTA")
_TOTP: Final = "token:software:totp"
_NO_NONCE: Final = "nonce must be provided during login request when presented with number challenge"
_NOT_COMPLETED: Final = "failed to complete multi-factor authentication"


class SecondFactor(Struct):
    """The fields of a login that concern its second factor."""

    totp: Annotated[str, Meta(description="A one-time code; without one, a push is sent."), confidential()] = ""
    provider: Annotated[
        str,
        Meta(
            description="The app that made `totp`, if the user has two: `OKTA` (Okta Verify) or `GOOGLE` (Google "
            "Authenticator)."
        ),
    ] = ""
    nonce: Annotated[
        str, Meta(description="A random string; `verify/{nonce}` then returns the number to tap in Okta Verify.")
    ] = ""


class Pushes(Struct):
    """A mount's logins that wait for a push."""

    count: int = 0
    numbers: dict[str, int | None] = {}  # by nonce; None until Okta names one

    async def aclose(self) -> None:
        """Do nothing: each login removes its own entry."""


# `ctx.resource` keeps one `Pushes` for each mount. It demands settings and an `aclose`, although `Pushes` needs neither.
class _NoSettings(Struct, frozen=True):
    pass


def pushes_of(ctx: MountContext) -> Pushes:
    """Return the waiting logins of a mount."""
    return ctx.resource("pushes", _NoSettings(), lambda _: Pushes())


def check_fields(sent: SecondFactor) -> None:
    """Reject malformed fields, before Okta counts an attempt."""
    if sent.provider and sent.provider.upper() not in PROVIDERS:
        raise InvalidRequest(f"provider is not among the supported ones [{' '.join(PROVIDERS)}]")
    if not re.fullmatch(r"[0-9\s]{0,16}", sent.totp):
        raise InvalidRequest("totp must be the digits of a one-time code")
    if len(sent.nonce) > NONCE_CHARACTERS_MAX:
        raise InvalidRequest(f"a nonce has at most {NONCE_CHARACTERS_MAX} characters")


async def verify(ctx: MountContext, api: OktaApi, transaction: Transaction, sent: SecondFactor) -> Transaction:
    """Have Okta check the second factor, and return the login's state after it.

    Raises:
        InvalidRequest: the user has no suitable factor, or has not passed it.
    """
    code = "".join(sent.totp.split())
    factor = _chosen(transaction.factors, sent.provider.upper(), has_code=bool(code))
    if factor.factor_type == _TOTP:
        result = await api.verify(transaction, factor, code)
    else:
        result = await _push(pushes_of(ctx), api, transaction, factor, sent.nonce)
    if result.factor_result == "REJECTED":
        raise InvalidRequest("multi-factor authentication denied")
    if result.status == "MFA_CHALLENGE" or result.factor_result not in {"", "SUCCESS"}:
        raise InvalidRequest(_NOT_COMPLETED)
    # `parts` names the user. It is taken from the first response, so that the user is the one whose password was checked.
    return structs.replace(result, parts=transaction.parts)


def _chosen(factors: list[Factor], provider: str, *, has_code: bool) -> Factor:
    providers = (provider,) if provider else PROVIDERS
    enrolled = [each for each in factors if each.id]
    usable = [each for each in enrolled if each.provider in providers]
    codes = [each for each in usable if each.factor_type == _TOTP]
    pushes = [each for each in usable if each.factor_type == "push" and each.provider == "OKTA"]
    if codes and has_code:
        return codes[-1]  # as in Vault
    if pushes:
        return pushes[-1]
    if codes:
        raise InvalidRequest("'totp' passcode parameter is required to perform MFA")
    raise InvalidRequest("Okta Verify Push or TOTP factor is required in order to perform MFA")


async def _push(pushes: Pushes, api: OktaApi, transaction: Transaction, factor: Factor, nonce: str) -> Transaction:
    if pushes.count >= PUSHES_MAX:
        raise TooManyRequests(f"{PUSHES_MAX} logins are waiting for a push; try again later, or use a one-time code")
    if nonce in pushes.numbers:
        raise InvalidRequest("another login is waiting with this nonce")
    if nonce:
        pushes.numbers[nonce] = None
    pushes.count += 1
    seconds = seconds_left() * PUSH_SHARE
    try:
        async with asyncio.timeout(seconds):
            transaction = await api.verify(transaction, factor)
            while (transaction.status, transaction.factor_result) == ("MFA_CHALLENGE", "WAITING"):
                if transaction.number is not None:
                    if not nonce:
                        raise InvalidRequest(_NO_NONCE)
                    pushes.numbers[nonce] = transaction.number
                transaction = await _poll(api, transaction, factor)
            return transaction
    except TimeoutError:  # This is no 503, because clients would repeat the login, and so the push.
        raise InvalidRequest(f"{_NOT_COMPLETED}: the push was not confirmed within {seconds:.0f} seconds") from None
    finally:
        pushes.count -= 1
        pushes.numbers.pop(nonce, None)


async def _poll(api: OktaApi, transaction: Transaction, factor: Factor) -> Transaction:
    """Return the state of a push after a pause.

    If Okta is unavailable or throttles the call, return the old state, so that the caller polls again: the user can still
    confirm the push.
    """
    await asyncio.sleep(POLL_SECONDS)
    try:
        with suppress(Unavailable), within(POLL_SECONDS_MAX):
            return await api.verify(transaction, factor)
    except TooManyRequests as error:
        await asyncio.sleep(int(error.headers["Retry-After"]))
    return transaction
