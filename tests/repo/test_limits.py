"""Every figure in the tables of docs/reference/limits.md is the one that the code enforces."""

import re
from pathlib import Path

import pytest

from conclave.agent.proxy import cache, listeners
from conclave.api import streaming
from conclave.api.load import admission, capacity
from conclave.api.protocol import head, translate
from conclave.api.sockets import client_certificates
from conclave.audit_logs.search import query as audit_query
from conclave.cli.run.masking import MASKED_BYTES_MIN
from conclave.cli.run.sources import FOLDER_NAMES_MAX
from conclave.cli.run.variables import VARIABLE_BYTES_MAX
from conclave.cluster.external.timing import StoreTiming
from conclave.config.schema import REQUEST_SECONDS_MAX
from conclave.core.audit import bounds, broker
from conclave.core.events import demand
from conclave.core.identity import attributes, mfa, templates
from conclave.core.identity.groups import GROUPS_ABOVE_MAX
from conclave.core.login import lockout
from conclave.core.policy import language, parameter_rules
from conclave.core.policy import store as policy_store
from conclave.core.request.approvals import history
from conclave.core.request.approvals import records as approvals
from conclave.core.routing import namespaces
from conclave.core.search.indexes import INDEX_BYTES_MAX
from conclave.core.state.state_machine import STORE_HOLD_SECONDS_MAX
from conclave.core.tokens.operation_tokens import OPERATION_TOKENS_MAX
from conclave.core.tokens.store import ANCESTORS_MAX
from conclave.crypto import primitives
from conclave.engines.gcp import bindings as gcp_bindings
from conclave.engines.identity import groups
from conclave.engines.identity.oidc import records as oidc_records
from conclave.engines.kubernetes_signer.keyring import RETIRED_MAX
from conclave.engines.kubernetes_signer.rules import PATTERNS_MAX
from conclave.engines.kv import importing as kv_importing
from conclave.engines.kv import records as kv_records
from conclave.engines.kv import settings as kv_settings
from conclave.engines.pki.acme import limits, orders
from conclave.engines.pki.encoding import fields as pki_fields
from conclave.engines.pki.issuance import roles as pki_roles
from conclave.engines.pki.operations import downloads, listings
from conclave.engines.pki.store import catalog, ocsp_cache
from conclave.engines.ssh import rules as ssh_rules
from conclave.engines.transit import batches, keyset
from conclave.engines.transit import external as transit_external
from conclave.formats.gotemplate.budget import AGENT_BUDGET, SERVER_BUDGET
from conclave.formats.text import FILE_BYTES_MAX
from conclave.kubernetes.injector.containers import CONFIG_BYTES_MAX
from conclave.kubernetes.injector.pods import CONTAINERS_MAX
from conclave.kubernetes.plugins.vault import PATIENCE_SECONDS
from conclave.methods.aws import roles as iam_roles
from conclave.methods.cert import chains, revocation_lists
from conclave.methods.cert import method as cert
from conclave.methods.jwt import browser
from conclave.methods.jwt import roles as jwt_roles
from conclave.migration.archive import RECORD_BYTES_MAX
from conclave.sdk import body_check, jwt
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.identity_provider import REDIRECTS_MAX
from conclave.sdk.connectors.http_pool import HEADER_BYTES_MAX
from conclave.sdk.fields import bodies, cidrs, metadata, yaml_text
from conclave.setup.invitation import CLOCK_OFFSET_SECONDS_MAX
from conclave.system.access import changes
from conclave.system.access.audit_search import members
from conclave.system.access.exposure.remaining import SEARCH_SECONDS_MAX
from conclave.system.access.grants import granting, preview, subjects
from conclave.system.access.policy_holders import HOLDERS_MAX
from conclave.system.backup.recovery import loaded
from conclave.system.backup.routes.archives import ARCHIVES_MAX
from conclave.system.events import hub, selection, subscriber
from conclave.system.events.routes import webhooks
from conclave.system.events.webhooks import records as webhook_records
from conclave.system.lifecycle.external_keys import calls as holder_calls
from conclave.system.lifecycle.external_keys import limits as holder_limits
from conclave.system.lifecycle.external_keys import records as external_keys
from conclave.system.lifecycle.invitations.records import INVITATIONS_MAX
from conclave.system.replication.routes.primaries import SECONDARIES_MAX
from conclave.ui import session
from conclave.ui.forms import users
from conclave.ui.held_requests import BROWSER_REQUESTS_MAX
from conclave.ui.pages.kv import environments
from conclave.ui.pages.kv import form as kv_form

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "reference" / "limits.md").read_text(encoding="utf-8")
ROWS = dict(re.findall(r"^\| (.+?) \| (.*\d.*) \|$", PAGE, re.MULTILINE))
UNITS = {"": 1, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "minutes": 60}
UNBOUND, BOUND = limits.USAGE_MAX["unbound"], limits.USAGE_MAX["bound"]
FIGURES: dict[str, list[float]] = {
    "request line and headers": [head.HEAD_BYTES_MAX],
    "body": [translate.REQUEST_BYTES_MAX, body_check.VALUES_MAX],
    "body without a token, or with only names and settings": [bodies.FIELDS_BYTES_MAX],
    "duration of a request": [REQUEST_SECONDS_MAX],
    "response of an external system": [
        HEADER_BYTES_MAX,
        body_check.FOREIGN_DEPTH_MAX,
        REDIRECTS_MAX,
    ],
    "connections": [capacity.CONNECTIONS_MAX],
    "queued requests": [
        admission.LONG_QUEUE,
        admission.LONG_QUEUE_SECONDS_MAX,
        admission.SHORT_QUEUE,
        admission.SHORT_QUEUE_SECONDS_MAX,
    ],
    "[invitations](security.md#invitations)": [INVITATIONS_MAX, CLOCK_OFFSET_SECONDS_MAX],
    "[archives](../guides/operate/backups.md)": [ARCHIVES_MAX],
    "loaded snapshots": [loaded.LOADED_MAX, loaded.LIFETIME_SECONDS // 3600],
    "[secondaries](../guides/operate/replication.md)": [SECONDARIES_MAX],
    "DR operation tokens": [OPERATION_TOKENS_MAX],
    "imported snapshot of Vault or OpenBao": [RECORD_BYTES_MAX],
    "audit devices": [broker.DEVICES_MAX],
    "audit record of a client without a usable token": [bounds.DATA_BYTES_MAX, bounds.TEXT_CHARACTERS_MAX],
    "[audit search](audit.md#search)": [members.SECONDS_MAX, audit_query.ROWS_MAX, SEARCH_SECONDS_MAX],
    "request while the store is failing": [STORE_HOLD_SECONDS_MAX, StoreTiming().call_seconds],
    "namespaces": [namespaces.DEPTH_MAX],
    "policy": [language.RULES_MAX, language.POLICY_BYTES_MAX],
    "all policies of a token": [policy_store.TOKEN_RULES_MAX, policy_store.RULE_CHARACTERS],
    "token, role or user": [token_fields.POLICIES_MAX, cidrs.CIDRS_MAX],
    "ancestors of a new token": [ANCESTORS_MAX],
    "[questions about people](access.md#questions-about-people)": [HOLDERS_MAX],
    "Go template: account names, LDIF, LDAP filters": [SERVER_BUDGET.steps, SERVER_BUDGET.value_characters],
    "YAML or JSON in a field": [yaml_text.TEXT_CHARACTERS_MAX],
    "identity templates in the policies of a token": [templates.VALUES_CHARACTERS_MAX],
    "grants": [granting.GRANTS_MAX, granting.GRANTS_ON_OBJECT_MAX],
    "preview of a grant": [subjects.MEMBERS_CHECKED_MAX, preview.CPU_SECONDS_MAX * 1000],
    "dry run of a policy": [
        changes.SEGMENTS_MAX,
        changes.CHARACTERS_MAX,
    ],
    "`allowed_parameters`, `denied_parameters`": [parameter_rules.COMPARISONS_MAX],
    "kv secret": [bodies.VALUE_BYTES_MAX, kv_settings.CUSTOM_KEYS_MAX],
    "versions of a kv secret": [kv_records.VERSIONS_MAX],
    "imported kv secret": [kv_importing.VERSIONS_MAX],
    "search indexes": [INDEX_BYTES_MAX],
    "transit key": [keyset.VERSIONS_MAX, keyset.VERSIONS_BYTES_MAX],
    "transit batch": [batches.ITEMS_MAX, transit_external.ITEMS_MAX, transit_external.BODY_BYTES_MAX],
    "external keys": [external_keys.CONFIGS_MAX, external_keys.KEYS_MAX],
    "calls to the HSM or server of an external key": [holder_limits.CALLS_MAX, holder_calls.CALL_SECONDS_MAX],
    "ssh certificate": [ssh_rules.PRINCIPALS_MAX],
    "gcp bindings": [gcp_bindings.RESOURCES_MAX, gcp_bindings.ROLES_MAX],
    "kubernetes-signer rules": [PATTERNS_MAX],
    "kubernetes-signer keys": [RETIRED_MAX],
    "pki mount": [catalog.ISSUERS_MAX, catalog.ISSUERS_MAX, bodies.VALUE_BYTES_MAX],
    "certificate": [pki_fields.ALTERNATIVE_NAMES_MAX],
    "pki role": [pki_roles.DOMAINS_MAX, pki_roles.PATTERNS_MAX],
    "list of certificates": [listings.SERIALS_MAX, listings.DETAILED_MAX],
    "CRL in a response": [downloads.JSON_CRL_BYTES_MAX],
    "OCSP with an external key, for stored certificates": [ocsp_cache.KNOWN_SIGNATURES_PER_SECOND],
    "OCSP with an external key, for nonces and unknown serial numbers": [ocsp_cache.OTHER_SIGNATURES_PER_SECOND],
    "accounts": [UNBOUND.accounts, BOUND.accounts],
    "names in all orders": [UNBOUND.names, BOUND.names],
    "names in unfinished orders": [UNBOUND.open_names, BOUND.open_names],
    "names in one account's unfinished orders": [limits.ACCOUNT_OPEN_NAMES_MAX, limits.ACCOUNT_OPEN_NAMES_MAX],
    "userpass: password": [primitives.PASSWORD_BYTES_MAX],
    "stored lockouts of a mount": [*lockout.STORED_MAX.values()],
    "groups of a login": [attributes.ENTRIES_MAX],
    "jwt: token": [jwt.TOKEN_CHARACTERS_MAX],
    "jwt: `bound_claims`": [jwt_roles.BOUND_VALUES_MAX],
    "oidc: login through a browser": [browser.LOGIN_SECONDS_MAX],
    "aws: role": [iam_roles.ARNS_MAX],
    "cert: roles": [cert.ROLES_MAX],
    "cert: chain of a client": [chains.CHAIN_MAX, client_certificates.CHAIN_BYTES_MAX],
    "cert: CRLs": [revocation_lists.LISTS_MAX, revocation_lists.SERIALS_MAX],
    "entity or group": [attributes.ENTRIES_MAX, metadata.METADATA_BYTES_MAX],
    "groups of an entity": [attributes.ENTRIES_MAX],
    "group": [attributes.ENTRIES_MAX, GROUPS_ABOVE_MAX],
    "write to a group": [groups.BODY_BYTES_MAX],
    "MFA methods, enforcements": [mfa.RECORDS_MAX],
    "OIDC signing keys": [oidc_records.Key.count_max],
    "OIDC roles, clients, assignments, scopes, providers": [oidc_records.Named.count_max],
    "subscribers": [hub.SUBSCRIBERS_MAX],
    "patterns of a subscription": [selection.PATTERNS_MAX],
    "slow subscriber": [subscriber.WAITING_MAX, streaming.STALLED_SECONDS_MAX],
    "webhooks": [webhook_records.WEBHOOKS_EACH_MAX, webhook_records.WEBHOOKS_MAX],
    "delivery attempt": [webhook_records.TIMEOUT_SECONDS, webhooks.TIMEOUT_SECONDS_MAX],
    "retention of events": [demand.LogSettings().retention_seconds, demand.RETENTION_SECONDS_MAX // 86_400],
    "size of the event log": [demand.LogSettings().size_bytes_max, demand.SIZE_BYTES_MAX],
    "open requests for approval": [
        approvals.REQUESTER_REQUESTS_MAX,
        approvals.NAMESPACE_REQUESTS_MAX,
        BROWSER_REQUESTS_MAX,
    ],
    "request for approval": [approvals.BODY_BYTES_MAX],
    "history of approvals": [history.ENTRIES_MAX],
    "session": [session.IDLE_SECONDS_MAX // 3600],
    "editors of a secret": [kv_form.ROWS_MAX, kv_form.KEYS_MAX],
    "comparison of folders": [environments.FOLDERS_MAX],
    "users under **People** before their first login": [users.NAMES_MAX, users.METHODS_MAX],
    "configuration, template source, `file`": [FILE_BYTES_MAX],
    "rendered template": [AGENT_BUDGET.value_characters],
    "agent's listener": [listeners.CONNECTIONS_MAX],
    "cache": [cache.ENTRIES_MAX, cache.BYTES_MAX],
    "cache of static secrets": [cache.ENTRIES_MAX, cache.BYTES_MAX],
    "annotated pod": [CONTAINERS_MAX, CONFIG_BYTES_MAX],
    "variable of `run`": [VARIABLE_BYTES_MAX + 1, MASKED_BYTES_MIN],
    "folder of `run`": [FOLDER_NAMES_MAX],
    "call of a Kubernetes plugin": [PATIENCE_SECONDS],
}
"""The figures of each row, in their order; sizes in bytes or characters, times in seconds."""


def test_every_row_with_a_figure_is_checked() -> None:
    assert list(ROWS) == list(FIGURES)


@pytest.mark.parametrize("item", FIGURES)
def test_a_limit_is_what_the_page_says(item: str) -> None:
    written = re.findall(r"(?<![\w,-])(\d+(?:,\d{3})*) ?(Ki|Mi|Gi|minutes)?", ROWS[item])

    assert [int(number.replace(",", "")) * UNITS[unit] for number, unit in written] == FIGURES[item]


def test_an_acme_order_has_as_many_names_as_the_page_says() -> None:
    assert f"An order has at most {orders.IDENTIFIERS_MAX} names." in PAGE
