"""identity/oidc: signed tokens about entities, and an OpenID Connect provider for other applications.

Start with `records.py`, the stored types. `tokens.py` issues identity tokens, signed by the keys of `keys.py`. A
sign-in at the provider passes through `authorize.py`, then through the token endpoint in `exchange.py`.

Source: Vault's pages "Identity tokens" and "OIDC provider"; OpenID Connect Core 1.0; JSON measured on a real server.
"""

from typing import override

from conclave.engines.identity.oidc.authorize import AuthorizeOperations
from conclave.engines.identity.oidc.clients import ClientOperations
from conclave.engines.identity.oidc.discovery import DiscoveryOperations
from conclave.engines.identity.oidc.exchange import ExchangeOperations
from conclave.engines.identity.oidc.keys import KeyOperations
from conclave.engines.identity.oidc.providers import ProviderOperations
from conclave.engines.identity.oidc.records import KINDS
from conclave.engines.identity.oidc.tokens import TokenOperations
from conclave.sdk import Context


class OidcOperations(
    KeyOperations,
    DiscoveryOperations,
    TokenOperations,
    ClientOperations,
    ProviderOperations,
    AuthorizeOperations,
    ExchangeOperations,
):
    """All operations below `identity/oidc`."""

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        match path.split("/"):
            case ["oidc", kind, name] if kind in KINDS:
                return KINDS[kind].find(ctx, name) is not None
        return None
