"""The records of `identity/`."""

from typing import Any

from msgspec.structs import replace

from tests.round_trip.records.common import TEMPLATE, setting
from tests.round_trip.trials import Record

SCIM = {"scim_client_id"}
ENTITY = Record("entity/name/a", rejected=SCIM, unread={"id", "name"})
GROUP = Record(
    "group/name/a",
    samples={"type": "external", "member_entity_ids": ["$entity"], "member_group_ids": ["$group"]},
    rejected=SCIM,
    unread={"id", "name"},
)
ALIAS = Record(
    "entity-alias",
    {"name": "a", "mount_accessor": "$accessor", "canonical_id": "$entity"},
    read_path="entity-alias/id/$written",
    samples={"mount_accessor": "$other_accessor", "canonical_id": "$other_entity", "entity_id": "$other_entity"},
    companions={"entity_id": {"canonical_id": None}},
    shown={"entity_id": {"canonical_id": "$other_entity"}},
    unread={"id"},
    is_deletable=False,
)
GROUP_ALIAS = setting(
    "group-alias",
    {"name": "a", "mount_accessor": "$accessor", "canonical_id": "$group"},
    read_path="group-alias/id/$written",
    samples={"mount_accessor": "$other_accessor", "canonical_id": "$other_group"},
    unread={"id"},
)
TOTP_METHOD = setting(
    "mfa/method/totp",
    {"issuer": "a"},
    read_path="mfa/method/totp/$written",
    samples={"digits": 8, "skew": 0, "key_size": 32, "qr_size": 300},
    shown={"method_name": {"name": "sample"}},
    rejected={"enable_self_enrollment"},
)
BY_ID: dict[str, Any] = {"unread": {"id"}, "is_deletable": False}

IDENTITY_RECORDS = {
    "identity: entity": replace(ENTITY, path="entity", read_path="entity/id/$written", **BY_ID),
    "identity: entity/id/{entity_id}": replace(ENTITY, path="entity/id/$entity", **BY_ID),
    "identity: entity/name/{name...}": ENTITY,
    "identity: group": replace(GROUP, path="group", read_path="group/id/$written", **BY_ID),
    "identity: group/id/{group_id}": replace(GROUP, path="group/id/$internal_group", rejected=SCIM | {"type"}, **BY_ID),
    "identity: group/name/{name...}": GROUP,
    "identity: entity-alias": ALIAS,
    "identity: entity-alias/id/{alias_id}": replace(
        ALIAS, path="entity-alias/id/$alias", read_path="", rejected={"external_id", "issuer"}
    ),
    "identity: group-alias": GROUP_ALIAS,
    "identity: group-alias/id/{alias_id}": replace(GROUP_ALIAS, path="group-alias/id/$group_alias", read_path=""),
    "identity: mfa/method/totp": TOTP_METHOD,
    "identity: mfa/method/totp/{method_id}": replace(TOTP_METHOD, path="mfa/method/totp/$method", read_path=""),
    "identity: mfa/login-enforcement/{name}": Record(
        "mfa/login-enforcement/a",
        {"mfa_method_ids": ["$method"], "auth_method_types": ["approle"]},
        samples={
            "mfa_method_ids": ["$method"],
            "auth_method_accessors": ["$accessor"],
            "auth_method_types": ["userpass"],
            "identity_entity_ids": ["$entity"],
            "identity_group_ids": ["$group"],
        },
    ),
    "identity: oidc/config": setting("oidc/config", samples={"issuer": "$outside"}),
    "identity: oidc/key/{name}": Record("oidc/key/a", {"algorithm": "ES256"}, samples={"algorithm": "EdDSA"}),
    "identity: oidc/role/{name}": Record(
        "oidc/role/a",
        {"key": "$signing_key"},
        {"oidc/key/b": {"algorithm": "ES256"}},
        samples={"key": "b", "template": TEMPLATE},
    ),
    "identity: oidc/provider/{name}": Record(
        "oidc/provider/a",
        before={"oidc/scope/sample": {}},
        samples={"issuer": "$outside"},
        shown={"issuer": {"issuer": "$outside/v1/identity/oidc/provider/a"}},
    ),
    "identity: oidc/scope/{name}": Record("oidc/scope/a", samples={"template": TEMPLATE}),
    "identity: oidc/client/{name}": Record(
        "oidc/client/a",
        {"key": "$signing_key"},
        {"oidc/key/b": {"algorithm": "ES256"}},
        samples={"client_type": "public", "key": "b", "assignments": ["allow_all"]},
    ),
    "identity: oidc/assignment/{name}": Record("oidc/assignment/a"),
}
