"""The identity engine: the paths below `identity/`, for entities, groups, their aliases, MFA and OpenID Connect.

Each base class of `Identity` has the operations of one kind of object. This file adds the declarations that concern the whole
engine. `Engine` in `sdk/engine/base.py` documents each of these attributes.
"""

from collections.abc import Iterable, Mapping
from typing import Any, override

from conclave.core.context.request_context import core_context
from conclave.core.login import tickets
from conclave.engines.identity.aliases import AliasOperations
from conclave.engines.identity.entities import EntityOperations
from conclave.engines.identity.group_aliases import GroupAliasOperations
from conclave.engines.identity.groups import GroupOperations
from conclave.engines.identity.lookup import LookupOperations
from conclave.engines.identity.mfa_enforcements import MfaEnforcementOperations
from conclave.engines.identity.mfa_methods import MfaMethodOperations
from conclave.engines.identity.oidc import OidcOperations
from conclave.engines.identity.oidc.discovery import risks_of_issuers, risks_of_provider
from conclave.engines.identity.oidc.records import Key, Provider
from conclave.engines.identity.other_names import SAME_ROUTES, other_names
from conclave.engines.identity.subjects import SUBJECTS
from conclave.sdk import Context, Spelling, Storage
from conclave.sdk.engine import Match
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.engine.risks import Named, Reviewed


class Identity(
    EntityOperations,
    AliasOperations,
    GroupOperations,
    GroupAliasOperations,
    LookupOperations,
    MfaMethodOperations,
    MfaEnforcementOperations,
    OidcOperations,
):
    """Entities and groups, the users of the server."""

    type = "identity"
    transient_writes = ("*/authorize",)
    recoverable = (Recoverable("oidc/role/{name}"),)
    compared = (Compared(Loss.KEY_VERSIONS, "oidc/key/", Key, lambda key: [pair.private_der for pair in key.pairs]),)
    reviewed = (
        Reviewed("oidc/config", risks_of_issuers),
        Reviewed(Named("oidc/provider/", Provider.names), risks_of_provider),
    )
    importer = "conclave.engines.identity.importing:IdentityImporter"
    unlisted = ("entity", "group", "oidc/provider/{name}/", "mfa/method/{method_id}")
    sets_any_header = True  # OAuth prescribes some response headers.
    swept = tickets.DIRECTORY
    spellings = tuple(Spelling(f"{kind}/name/{{name...}}", str.lower, keeps_typed=True) for kind in ("entity", "group"))
    same_routes = SAME_ROUTES
    subjects = SUBJECTS

    @override
    def unused_fields(self, ctx: Context, route: Match, body: Any) -> Iterable[str]:
        # If the path names the object, the body's `id` has no effect, nor has a field with the name of a placeholder. So
        # `name` is unused at `group/name/{name}`, but not at `group/id/{group_id}`, where it renames the group.
        return ("id", *route.arguments) if route.arguments else ()

    @override
    def other_names(self, ctx: Context, path: str, values: Mapping[str, str]) -> Iterable[Mapping[str, str]]:
        return other_names(core_context(ctx), path, values)

    @override
    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        """Remove an unfinished login or an authorization code if it has expired."""
        tickets.sweep(storage, path, now_ns)


__all__ = ["Identity"]
