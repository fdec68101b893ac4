"""Why each change of a stored or sent type since the last release is safe while versions are mixed.

A new field needs no entry if the request's field of the same name has `needs` or `ignored_until`.
A release empties the table.
"""

from typing import Final

from tests.repo.stored_types.rules import Change, Harmless

_SAFE_DEFAULT: Final = Harmless(
    "an older node treats the object like its own; if it writes it again without the field, the report lists it"
)
CHANGES: Final[dict[str, Change]] = {
    "core.policy.rules:Rule.has_newer_words": Harmless("only a gate of release 0.6.0 reads it, which is always open"),
    "core.tokens.store:TokenRecord.holding": Harmless(
        "an older node gives the token all grants of its entity, as it does for its own tokens; roles get grants only later"
    ),
    "core.tokens.store:TokenRecord.origins": Harmless(
        "without them, the token outlives a deletion, as an older one does"
    ),
    "system.events.webhooks.records:Writer.holding": Harmless(
        "an older leader judges the writer as it judges its token"
    ),
    "core.leases.store:LeaseRecord.granted_seconds": Harmless("an older leader renews the lease as it does its own"),
    "core.identity.entities:Entity.retired_aliases": Harmless("it only helps to find a deleted user by name"),
    "core.tokens.store:RevokedPrefixes.logins": Harmless(
        "an older node accepts these tokens until they are deleted, as it does after a deletion of its own"
    ),
    "methods.userpass.method:User.replaced_digest": Harmless("without it, the same hash counts as a new password"),
    "methods.jwt.roles:Role.allows_unverified_email": _SAFE_DEFAULT,
    "methods.jwt.roles:Role.allows_strangers": _SAFE_DEFAULT,
    "engines.database.records:Connection.defaults_to_tls": _SAFE_DEFAULT,
    "engines.database.records:Connection.defaults_to_scram": _SAFE_DEFAULT,
    "engines.database.records:Role.needs_statements": _SAFE_DEFAULT,
    "engines.kubernetes.roles:Role.has_implied_limit": _SAFE_DEFAULT,
    "engines.pki.issuance.roles:Role.is_within_max_ttl": _SAFE_DEFAULT,
}
