"""The sources of a mount's keys: static keys, one provider, or several key sets. Any of their keys may sign a token.

A `Provider` fetches and caches the keys of one address: an OIDC discovery URL, or a key set (JWKS). A login first tries the
keys at hand (`proven_by_known_key`). If none fits, the provider may have a new one, so it fetches them (`proven_by_new_key`).
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from conclave.methods.jwt.settings import Config
from conclave.sdk import MountContext, Unavailable
from conclave.sdk.auth.identity_provider import Provider, ProviderSettings, fitting_keys
from conclave.sdk.auth.provider_health import ProviderHealth, health_of
from conclave.sdk.cooperative import together
from conclave.sdk.jwt import BadToken, Claims, SignedToken, read_public_key, verified_claims

STATUS_SECONDS_MAX: Final = 8
"""How long a read of the configuration waits for keys. The fetch goes on."""
NO_RESPONSE: Final = "the identity provider gave no valid response; the server's log has the reason"
"""For a client without a token, because the reason may have the provider's address."""


def health(ctx: MountContext) -> ProviderHealth:
    """Return the health of a mount's providers. Mounts of the types `jwt` and `oidc` both report it as "jwt"."""
    return health_of(ctx, "jwt")


def providers_of(ctx: MountContext, config: Config) -> list[Provider]:
    """Return the mount's providers, which stay open between requests; none with static keys."""
    return [
        ctx.resource(f"provider {each.number}", each, lambda settings: Provider(settings, health(ctx)))
        for each in config.providers
    ]


def proven_by_known_key(
    config: Config, providers: Sequence[Provider], token: SignedToken, algorithms: Sequence[str]
) -> Claims:
    """Return the claims of a token that is signed with a static or cached key, or raise `BadToken`."""
    keys = [*map(read_public_key, config.public_keys), *(key for provider in providers for key in provider.keys)]
    return verified_claims(token, fitting_keys(token, keys), algorithms)


async def proven_by_new_key(providers: Sequence[Provider], token: SignedToken, algorithms: Sequence[str]) -> Claims:
    """Fetch the current keys, and return the claims of a token that is signed with one of them.

    All providers are asked at once, and the first key that fits decides. So a provider that does not respond cannot delay
    a token that another provider has signed.

    Raises:
        BadToken: it is signed with none of them.
        Unavailable: the same, but a provider has not responded.
    """
    fetches = [asyncio.ensure_future(provider.newest_keys()) for provider in providers]
    failure: BadToken | Unavailable | None = None
    try:
        for fetch in asyncio.as_completed(fetches):
            try:
                return verified_claims(token, fitting_keys(token, await fetch), algorithms)
            except BadToken as error:  # It never replaces `Unavailable`: the missing provider may have the key.
                failure = failure or error
            except Unavailable:
                failure = Unavailable(NO_RESPONSE)
    finally:
        for each in fetches:
            each.cancel()  # The provider goes on with its fetch.
        await asyncio.gather(*fetches, return_exceptions=True)
    assert failure is not None, "there is a provider"
    raise failure


async def status_of(providers: Sequence[Provider]) -> str:
    """Return "valid", or the error of a provider's last fetch. Providers without keys are called first."""

    async def fill(provider: Provider) -> None:
        with suppress(Unavailable):
            await provider.newest_keys()

    try:
        async with asyncio.timeout(STATUS_SECONDS_MAX):
            await together(fill(provider) for provider in providers if not provider.keys)
    except TimeoutError:
        return f"the identity provider does not respond within {STATUS_SECONDS_MAX} seconds"
    return next((provider.status for provider in providers if provider.status != "valid"), "valid")


async def problem_of(config: Config) -> str:
    """Fetch all keys over new connections; return the first error, or an empty string."""
    problems = await together(map(_problem, config.providers))
    return next(filter(None, problems), "")


async def _problem(settings: ProviderSettings) -> str:
    provider = Provider(settings)
    try:
        await provider.newest_keys()
    except Unavailable as error:
        what = "oidc discovery" if settings.is_discovered else "jwks"
        return f"error checking {what} URL: {', '.join(error.messages)}"
    finally:
        await provider.aclose()
    return ""
