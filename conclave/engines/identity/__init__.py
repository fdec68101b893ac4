"""identity/: entities, aliases and groups; login MFA; identity tokens and the OpenID Connect provider.

* `records`        the common part of entities and groups: finding, creating, changing, listing and removing them
* `entities`       entities, and merging them
* `aliases`        the names of entities at auth mounts
* `groups`         groups of entities and of groups
* `members`        reading and replacing the entities of large groups
* `group_aliases`  the names of external groups at auth mounts
* `lookup`         finding an entity or a group by its id, name or alias
* `mfa_methods`, `mfa_enforcements`  second factors, and the logins that need them
* `oidc`           identity tokens, and the provider
* `settings`       the common part of MFA and OIDC settings

`core/identity/entities.py` and `core/identity/groups.py` apply the resulting policies. Source: Vault's API pages
"Identity: entity", "entity alias", "group", "group alias" and "lookup"; JSON measured on a real server.
"""

from conclave.core.login import tickets
from conclave.engines.identity.aliases import AliasOperations
from conclave.engines.identity.entities import EntityOperations
from conclave.engines.identity.group_aliases import GroupAliasOperations
from conclave.engines.identity.groups import GroupOperations
from conclave.engines.identity.lookup import LookupOperations
from conclave.engines.identity.mfa_enforcements import MfaEnforcementOperations
from conclave.engines.identity.mfa_methods import MfaMethodOperations
from conclave.engines.identity.oidc import OidcOperations
from conclave.sdk import Storage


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
    """Entities and groups, the users of the vault."""

    type = "identity"
    sets_any_header = True  # OAuth prescribes some.
    swept = tickets.DIRECTORY

    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        """Remove an unfinished login or an authorization code if it has expired."""
        tickets.sweep(storage, path, now_ns)


__all__ = ["Identity"]
