"""Every figure in the tables of docs/reference/limits.md is the one that the code enforces."""

import re
from pathlib import Path

import pytest

from conclave.agent import subscription
from conclave.agent.proxy import cache, listeners
from conclave.api import connection, listener_context, streaming, websocket
from conclave.api.load import admission, capacity
from conclave.api.protocol import head, translate
from conclave.api.sockets import client_certificates
from conclave.api.ui import cookies, session, submission
from conclave.api.ui.client import PAGE_NAMES
from conclave.api.ui.forms import references
from conclave.api.ui.held_requests import BROWSER_REQUESTS_MAX
from conclave.api.ui.pages.kv import environments
from conclave.api.ui.pages.kv import form as kv_form
from conclave.api.ui.pages.mounts import contents as mount_contents
from conclave.api.ui.pages.reports import DOWNLOAD_BYTES_MAX
from conclave.api.ui.pages.search import named as named_search
from conclave.cli.hints import probes
from conclave.cli.run import secret_parts
from conclave.cli.run.masking import MASKED_BYTES_MIN
from conclave.cli.run.sources import FOLDER_NAMES_MAX
from conclave.cli.run.variables import VARIABLE_BYTES_MAX
from conclave.client.connection import RESPONSE_BYTES_MAX
from conclave.cluster.external.node import CUT_OFF_SILENCES
from conclave.cluster.external.stores.postgresql import statements, table
from conclave.cluster.external.timing import StoreTiming
from conclave.config.cpu_count import PROCESS_BYTES
from conclave.config.schema import REQUEST_SECONDS_MAX, WORKERS_MAX, Listener, Traces
from conclave.core.audit import broker
from conclave.core.audit.chain import files as chain_files
from conclave.core.audit.chain import verdict
from conclave.core.audit.chain.links import CLAIMS_MAX
from conclave.core.audit.chain.scanning import INTERRUPTIONS_MAX
from conclave.core.audit.chain.table import RUNS_MAX
from conclave.core.audit.search import query as audit_query
from conclave.core.context import targets
from conclave.core.events import demand
from conclave.core.identity import attributes, mfa, templates
from conclave.core.identity.alias_names import SPELLINGS_MAX
from conclave.core.identity.groups import GROUPS_ABOVE_MAX
from conclave.core.login import lockout
from conclave.core.login.mfa import UNFINISHED_MAX, WATCHED_NAMES_MAX
from conclave.core.policy import language, parameter_rules
from conclave.core.policy import store as policy_store
from conclave.core.policy.control_groups import APPROVALS_MAX
from conclave.core.quotas.table import UNINDEXED_MAX
from conclave.core.request.approvals import history
from conclave.core.request.approvals import records as approvals
from conclave.core.routing import mounts, namespaces
from conclave.core.seal import namespace_seals
from conclave.core.search.indexes import INDEX_BYTES_MAX
from conclave.core.search.searching import PAGE_BYTES_MAX
from conclave.core.state import gate
from conclave.core.state.state_machine import STORE_HOLD_SECONDS_MAX
from conclave.core.tokens import roles as token_roles
from conclave.core.tokens.operation_tokens import OPERATION_TOKENS_MAX
from conclave.core.uses.notes import NOTES_BYTES_MAX
from conclave.crypto import primitives
from conclave.engines.aws import roles as aws_roles
from conclave.engines.azure.roles import GRANTS_MAX
from conclave.engines.consul import roles as consul_roles
from conclave.engines.gcp import accounts as gcp_accounts
from conclave.engines.gcp import bindings as gcp_bindings
from conclave.engines.identity import display_names, entities, groups
from conclave.engines.identity.listings import SEARCHED_ALIASES_MAX
from conclave.engines.identity.oidc import authorize, claims
from conclave.engines.identity.oidc import keys as oidc_keys
from conclave.engines.identity.oidc import records as oidc_records
from conclave.engines.kubernetes_signer.claims import AUDIENCES_MAX, CLAIMS_CHARACTERS_MAX
from conclave.engines.kubernetes_signer.external_keys import EXTERNAL_KEYS_MAX
from conclave.engines.kubernetes_signer.keyring import RETIRED_MAX
from conclave.engines.kubernetes_signer.names import NAME_CHARACTERS_MAX
from conclave.engines.kubernetes_signer.rules import PATTERNS_MAX
from conclave.engines.kv import generating, v2
from conclave.engines.kv import importing as kv_importing
from conclave.engines.kv import records as kv_records
from conclave.engines.kv import settings as kv_settings
from conclave.engines.kv.reports import OWNER_CHARACTERS_MAX
from conclave.engines.nomad import engine as nomad
from conclave.engines.pki.acme import accounts, jws, limits, orders
from conclave.engines.pki.acme import routes as acme_routes
from conclave.engines.pki.acme.challenges import validation
from conclave.engines.pki.encoding import fields as pki_fields
from conclave.engines.pki.encoding import formats, spellings
from conclave.engines.pki.encoding import settings as pki_settings
from conclave.engines.pki.encoding.names import ALTERNATIVE_CHARACTERS_MAX
from conclave.engines.pki.issuance import roles as pki_roles
from conclave.engines.pki.issuance import rules as pki_rules
from conclave.engines.pki.operations import downloads, imports, listings, ocsp
from conclave.engines.pki.store import catalog, ocsp_cache
from conclave.engines.ssh import issuers as ssh_issuers
from conclave.engines.ssh import keys as ssh_keys
from conclave.engines.ssh import roles as ssh_roles
from conclave.engines.ssh import rules as ssh_rules
from conclave.engines.totp import engine as totp
from conclave.engines.transit import batches, keyset
from conclave.engines.transit import external as transit_external
from conclave.engines.transit.engine import RULED_VERSIONS_MAX
from conclave.formats import dotenv, hcl
from conclave.formats.gotemplate.budget import AGENT_BUDGET, SERVER_BUDGET
from conclave.formats.network import libpq
from conclave.formats.text import FILE_BYTES_MAX
from conclave.kubernetes.injector.annotations import ANNOTATIONS_MAX
from conclave.kubernetes.injector.containers import CONFIG_BYTES_MAX
from conclave.kubernetes.injector.pods import CONTAINERS_MAX
from conclave.kubernetes.plugins import rpc
from conclave.kubernetes.plugins.vault import PATIENCE_SECONDS
from conclave.methods.approle import method as approle
from conclave.methods.aws import roles as iam_roles
from conclave.methods.aws import signed_requests
from conclave.methods.azure.method import RETRIES_MAX as AZURE_RETRIES_MAX
from conclave.methods.azure.roles import BOUND_VALUES_MAX
from conclave.methods.cert import chains, revocation_lists
from conclave.methods.cert import method as cert
from conclave.methods.cert import roles as cert_roles
from conclave.methods.gcp import bounds as gcp_bounds
from conclave.methods.gcp import roles as gcp_roles
from conclave.methods.jwt import browser
from conclave.methods.jwt import roles as jwt_roles
from conclave.methods.jwt import settings as jwt_settings
from conclave.methods.ldap.accounts import NAMES_MAX as LDAP_NAMES_MAX
from conclave.methods.okta import factors
from conclave.methods.tokens import method as tokens
from conclave.migration.archive import RECORD_BYTES_MAX
from conclave.migration.kv import inputs, manifests
from conclave.migration.kv.reading import DATA_BYTES_MAX
from conclave.migration.kv.writing import VERSION_NUMBER_MAX
from conclave.migration.snapshot import KEPT_BYTES_MAX
from conclave.providers.aws import client as aws_client
from conclave.providers.aws import replies as aws_replies
from conclave.providers.aws.settings import FALLBACKS_MAX
from conclave.providers.azure import session as azure_session
from conclave.providers.google.credentials import KEY_FILE_CHARACTERS_MAX
from conclave.sdk import body_check, jwt, registry, seals
from conclave.sdk.auth import token_fields
from conclave.sdk.connectors import http_client, paging
from conclave.sdk.databases import scram
from conclave.sdk.fields import bodies, cidrs, metadata, role_templates, yaml_text
from conclave.sdk.messages import REASON_CHARACTERS_MAX
from conclave.sdk.root_credentials.schedule import REPLACED_MAX
from conclave.setup.invitation import CLOCK_OFFSET_SECONDS_MAX
from conclave.storage.barrier import sorted_names, tree
from conclave.system import seals as seal_services
from conclave.system.access import survey as access
from conclave.system.access.policy_holders import HOLDERS_MAX
from conclave.system.access.remaining import SEARCH_SECONDS_MAX
from conclave.system.audit_search import members
from conclave.system.backup import founding
from conclave.system.backup.recovery import loaded
from conclave.system.events import filters, hub, selection, subscriber
from conclave.system.external_keys import calls as holder_calls
from conclave.system.external_keys import hsm
from conclave.system.external_keys import limits as holder_limits
from conclave.system.external_keys import records as external_keys
from conclave.system.importing import imports as snapshot_imports
from conclave.system.importing import marker
from conclave.system.invitations.operations import TTL_SECONDS_MAX as INVITATION_SECONDS_MAX
from conclave.system.invitations.records import INVITATIONS_MAX
from conclave.system.reports import survey
from conclave.system.reports.operations import FINDINGS_MAX
from conclave.system.reports.recording import BATCH_NOTES_MAX
from conclave.system.routes import namespaces as namespace_routes
from conclave.system.routes import search
from conclave.system.routes.access import SURVEYED_PATH_CHARACTERS_MAX
from conclave.system.routes.archives import ARCHIVES_MAX
from conclave.system.routes.policies import PATHS_MAX
from conclave.system.routes.primaries import SECONDARIES_MAX
from conclave.system.routes.tools import RANDOM_BYTES_MAX
from conclave.system.webhooks import operations as webhooks
from conclave.system.webhooks import receiver, sender
from conclave.system.webhooks import records as webhook_records
from conclave.system.webhooks.permissions import WRITERS_MAX
from conclave.system.webhooks.urls import URL_CHARACTERS_MAX
from conclave.telemetry.traces import export, sampling, spans

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "reference" / "limits.md").read_text(encoding="utf-8")
ROWS = dict(re.findall(r"^\| (.+?) \| (.*\d.*) \|$", PAGE, re.MULTILINE))
UNITS = {"": 1, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "minutes": 60}
UNBOUND, BOUND = limits.USAGE_MAX["unbound"], limits.USAGE_MAX["bound"]
FIGURES: dict[str, list[float]] = {
    "request line and headers": [head.HEAD_BYTES_MAX, translate.QUERY_FIELDS_MAX],
    "body": [translate.REQUEST_BYTES_MAX, body_check.VALUES_MAX, body_check.DEPTH_MAX, body_check.DIGITS_MAX],
    "body without a token, or of names, lists and settings": [bodies.FIELDS_BYTES_MAX],
    "form": [translate.FORM_BYTES_MAX, translate.FORM_FIELDS_MAX],
    "time for the headers": [Listener().http_read_header_timeout_seconds],
    "speed of a body": [connection.BODY_BYTES_PER_SECOND_MIN, connection.STALL_SECONDS_MAX],
    "duration of a request": [REQUEST_SECONDS_MAX],
    "partly received requests": [listener_context.UNFINISHED_BYTES_MAX],
    "connections": [capacity.CONNECTIONS_MAX],
    "queued requests": [
        admission.LONG_QUEUE,
        admission.LONG_QUEUE_SECONDS_MAX,
        admission.SHORT_QUEUE,
        admission.SHORT_QUEUE_SECONDS_MAX,
    ],
    "requests that wait while a leader checks its state": [gate.HELD_MAX],
    "[workers](../guides/operate/workers.md)": [WORKERS_MAX, PROCESS_BYTES],
    "`sys/capabilities`": [PATHS_MAX],
    "path or lease id in a body": [targets.PATH_CHARACTERS_MAX, targets.PATH_SEGMENTS_MAX],
    "random bytes": [RANDOM_BYTES_MAX],
    "[invitations](security.md#invitations)": [
        INVITATIONS_MAX,
        INVITATION_SECONDS_MAX // 3600,
        CLOCK_OFFSET_SECONDS_MAX,
    ],
    "snapshot for a node that is not initialised": [founding.UPLOAD_STEP_BYTES, founding.UPLOAD_STEP_SECONDS_MAX],
    "[archives and loaded snapshots](../guides/operate/backups.md)": [
        ARCHIVES_MAX,
        loaded.LOADED_MAX,
        loaded.LIFETIME_SECONDS // 3600,
    ],
    "[replication](../guides/operate/replication.md)": [SECONDARIES_MAX, OPERATION_TOKENS_MAX],
    "`sys/import`": [
        snapshot_imports.SILENCE_SECONDS_MAX,
        snapshot_imports.REPORT_BYTES_MAX,
        marker.KEPT_REPORT_BYTES_MAX,
    ],
    "snapshot of Vault or OpenBao": [RECORD_BYTES_MAX, KEPT_BYTES_MAX],
    "storage path": [tree.DEPTH_MAX],
    "path of a mount": [mounts.PATH_CHARACTERS_MAX],
    "import of a plugin": [registry.LOAD_SECONDS_MAX, registry.RETRY_SECONDS],
    "seal of a plugin": [seal_services.START_SECONDS_MAX, seals.CALL_SECONDS_MAX, seals.STORED_BYTES_MAX],
    "policy": [language.POLICY_BYTES_MAX, language.RULES_MAX, policy_store.NAME_CHARACTERS_MAX],
    "all policies of a token": [policy_store.TOKEN_RULES_MAX, policy_store.RULE_CHARACTERS],
    "`sys/policies/access`": [access.SHOWN_MAX, access.SHOWN_MAX, SURVEYED_PATH_CHARACTERS_MAX],
    "[questions about people](access.md#questions-about-people)": [HOLDERS_MAX, probes.TIMEOUT_SECONDS],
    "[audit search](audit.md#search)": [
        members.SEARCHES_MAX,
        members.SECONDS_MAX,
        audit_query.ROWS_MAX,
        audit_query.CHARACTERS_MAX,
        SEARCH_SECONDS_MAX,
    ],
    "token, role or user": [token_fields.POLICIES_MAX, cidrs.CIDRS_MAX],
    "metadata of a token": [tokens.NAMES_MAX],
    "list in a token role": [token_roles.NAMES_MAX],
    "audit devices": [broker.DEVICES_MAX],
    "chained audit logs": [RUNS_MAX, CLAIMS_MAX],
    "`audit verify`": [chain_files.LINE_BYTES_MAX, verdict.FINDINGS_MAX, INTERRUPTIONS_MAX],
    "quotas": [UNINDEXED_MAX],
    "nesting of namespaces": [namespaces.DEPTH_MAX],
    "name of a namespace": [namespaces.NAME_CHARACTERS_MAX],
    "custom metadata of a namespace": [
        namespace_routes.METADATA_ENTRIES_MAX,
        namespace_routes.METADATA_NAME_CHARACTERS_MAX,
        namespace_routes.METADATA_VALUE_CHARACTERS_MAX,
    ],
    "key shares of a namespace": [namespace_seals.SHARES_MAX],
    "`passthrough_request_headers`": [namespaces.HEADERS_MAX, namespaces.HEADER_CHARACTERS_MAX],
    "Go template: account names, LDIF, LDAP filters": [
        SERVER_BUDGET.tokens,
        SERVER_BUDGET.steps,
        SERVER_BUDGET.value_characters,
        SERVER_BUDGET.characters,
    ],
    "YAML or JSON in a field": [yaml_text.TEXT_CHARACTERS_MAX, yaml_text.DEPTH_MAX],
    "HCL: bindings of the gcp engine": [hcl.CLIENT_TOKENS_MAX],
    "identity templates in the policies of a token": [templates.VALUES_CHARACTERS_MAX],
    "identity templates in a pki or ssh role": [role_templates.TEMPLATES_MAX, role_templates.FILLED_CHARACTERS_MAX],
    "`allowed_parameters`, `denied_parameters`": [
        parameter_rules.COMPARISONS_MAX,
        parameter_rules.COMPARED_CHARACTERS,
        bodies.FIELDS_BYTES_MAX,
    ],
    "response of a login provider": [http_client.REPLY_BYTES_MAX, http_client.JSON_VALUES_MAX],
    "kv secret": [bodies.VALUE_BYTES_MAX, kv_records.VERSIONS_MAX, kv_settings.CUSTOM_KEYS_MAX, v2.SEGMENT_BYTES_MAX],
    "generated kv keys": [generating.KEYS_MAX, generating.NAME_CHARACTERS_MAX],
    "owner of a secret": [OWNER_CHARACTERS_MAX],
    "imported kv secret": [kv_importing.VERSIONS_MAX],
    "`.env` file": [FILE_BYTES_MAX, dotenv.LINES_MAX, dotenv.SPACES_MAX],
    "`kv export`, `kv import`": [DATA_BYTES_MAX, VERSION_NUMBER_MAX, inputs.TEXT_CHARACTERS_MAX, manifests.DEPTH_MAX],
    "search": [search.QUERY_CHARACTERS_MAX, search.WORDS_MAX, search.RESULTS_MAX, PAGE_BYTES_MAX],
    "search indexes": [INDEX_BYTES_MAX],
    "sorted names of folders": [sorted_names.DIRECTORIES_MAX, sorted_names.CACHED_BYTES_MAX, sorted_names.LARGE_NAMES],
    "page of a report": [FINDINGS_MAX, survey.PAGE_BYTES_MAX, survey.EXAMINED_MAX, DOWNLOAD_BYTES_MAX],
    "reads recorded for reports": [NOTES_BYTES_MAX, BATCH_NOTES_MAX],
    "transit key": [keyset.VERSIONS_MAX, keyset.VERSIONS_BYTES_MAX, RULED_VERSIONS_MAX],
    "transit batch": [batches.ITEMS_MAX],
    "external keys": [
        external_keys.CONFIGS_MAX,
        external_keys.KEYS_MAX,
        external_keys.GRANTS_MAX,
        external_keys.NAME_CHARACTERS_MAX,
        hsm.PROCESSES_MAX,
    ],
    "calls to the HSM or server of an external key": [
        holder_limits.CALLS_MAX,
        holder_limits.ANONYMOUS_CALLS_MAX,
        holder_calls.CALL_SECONDS_MAX,
    ],
    "transit request with an external key": [transit_external.ITEMS_MAX, transit_external.BODY_BYTES_MAX],
    "totp request": [totp.BODY_BYTES_MAX],
    "ssh request": [ssh_roles.BODY_BYTES_MAX, ssh_rules.PRINCIPALS_MAX],
    "ssh issuers": [
        ssh_issuers.ISSUERS_MAX,
        ssh_keys.RSA_BITS_MIN,
        ssh_keys.RSA_GENERATED_BITS_MAX,
        ssh_keys.RSA_IMPORTED_BITS_MAX,
    ],
    "earlier credentials that a mount remembers": [REPLACED_MAX],
    "aws role": [
        aws_roles.ROLE_ARNS_MAX,
        aws_roles.ITEMS_MAX,
        aws_roles.TEXT_CHARACTERS_MAX,
        aws_roles.POLICY_CHARACTERS_MAX,
    ],
    "aws endpoints": [FALLBACKS_MAX, aws_replies.DOCUMENT_BYTES_MAX, aws_replies.TAGS_MAX, aws_client.PAGES_MAX],
    "azure role": [GRANTS_MAX, BOUND_VALUES_MAX],
    "calls to Azure": [azure_session.PAGES_MAX, azure_session.THROTTLED_SECONDS_MAX, AZURE_RETRIES_MAX],
    "consul role": [consul_roles.LINKS_MAX, consul_roles.POLICY_CHARACTERS_MAX],
    "nomad role": [nomad.POLICIES_MAX],
    "gcp bindings": [gcp_bindings.TEXT_CHARACTERS_MAX, gcp_bindings.RESOURCES_MAX, gcp_bindings.ROLES_MAX],
    "gcp account": [gcp_accounts.NAME_CHARACTERS_MAX, gcp_accounts.SCOPES_MAX, KEY_FILE_CHARACTERS_MAX],
    "SCRAM iterations of a login at PostgreSQL or MongoDB": [scram.ITERATIONS_MAX],
    "kubernetes-signer claims": [CLAIMS_CHARACTERS_MAX, AUDIENCES_MAX],
    "kubernetes-signer rules": [PATTERNS_MAX, NAME_CHARACTERS_MAX],
    "kubernetes-signer keys": [RETIRED_MAX, EXTERNAL_KEYS_MAX],
    "pki mount": [catalog.ISSUERS_MAX, catalog.ISSUERS_MAX, bodies.VALUE_BYTES_MAX],
    "certificate": [
        pki_fields.ALTERNATIVE_NAMES_MAX,
        pki_fields.TEXT_CHARACTERS_MAX,
        ALTERNATIVE_CHARACTERS_MAX,
        pki_settings.URLS_MAX,
    ],
    "international names": [spellings.INTERNATIONAL_CHARACTERS_MAX],
    "pki role": [pki_roles.DOMAINS_MAX, pki_roles.PATTERNS_MAX, pki_fields.NAMES_MAX],
    "subject of a CSR": [formats.SUBJECT_ATTRIBUTES_MAX],
    "matching of globs": [pki_rules.GLOB_STEPS_MAX],
    "PEM": [formats.OBJECT_CHARACTERS_MAX, imports.BUNDLE_CHARACTERS_MAX, imports.BUNDLE_OBJECTS_MAX],
    "list of certificates": [listings.SERIALS_MAX, listings.DETAILED_MAX, listings.EXAMINED_MAX],
    "CRL in a response": [downloads.JSON_CRL_BYTES_MAX],
    "OCSP request": [ocsp.REQUEST_CHARACTERS_MAX * 3 // 4 // 1024 * 1024],  # sent as Base64
    "OCSP with an external key": [
        ocsp_cache.KNOWN_SIGNATURES_PER_SECOND,
        ocsp_cache.OTHER_SIGNATURES_PER_SECOND,
        ocsp_cache.KNOWN_WAITING_MAX,
        ocsp_cache.OTHER_WAITING_MAX,
        ocsp_cache.RESPONSES_MAX,
    ],
    "ACME request": [acme_routes.BODY_BYTES_MAX],
    "order": [orders.IDENTIFIERS_MAX],
    "account": [accounts.CONTACTS_MAX, jws.RSA_BITS_MIN, jws.RSA_BITS_MAX, orders.RECENT_MAX],
    "accounts": [UNBOUND.accounts, BOUND.accounts],
    "names in all orders": [UNBOUND.names, BOUND.names],
    "names in unfinished orders": [UNBOUND.open_names, BOUND.open_names],
    "the same, for one account": [limits.ACCOUNT_OPEN_NAMES_MAX, limits.ACCOUNT_OPEN_NAMES_MAX],
    "waiting challenges": [validation.QUEUES, validation.WAITING_MAX, validation.QUEUES, validation.WAITING_MAX],
    "userpass: password": [primitives.PASSWORD_BYTES_MAX],
    "stored lockouts of a mount": [*lockout.STORED_MAX.values()],
    "approle: metadata of a secret id": [approle.METADATA_MAX],
    "jwt: token": [jwt.TOKEN_CHARACTERS_MAX],
    "jwt: `bound_claims`": [jwt_roles.ENTRIES_MAX, jwt_roles.BOUND_VALUES_MAX, jwt_roles.PATTERN_CHARACTERS_MAX],
    "jwt: other lists and maps of a role": [jwt_roles.ENTRIES_MAX],
    "jwt: keys": [jwt.KEYS_MAX, jwt_settings.KEY_SETS_MAX, jwt.KEYS_MAX],
    "oidc: login through a browser": [browser.LOGIN_SECONDS_MAX],
    "aws login": [signed_requests.LOGIN_BYTES_MAX, signed_requests.HEADERS_MAX],
    "role of the aws method": [iam_roles.ARNS_MAX, iam_roles.ARN_CHARACTERS_MAX],
    "github and okta logins": [paging.PAGES_MAX, factors.PUSHES_MAX],
    "gcp: role": [gcp_roles.BOUNDS_MAX, gcp_roles.GROUPS_MAX, gcp_bounds.PAGES_MAX],
    "ldap: names of one account that are checked for restrictions": [LDAP_NAMES_MAX],
    "login that waits for a second factor": [WATCHED_NAMES_MAX],
    "groups of a login": [attributes.ENTRIES_MAX],
    "cert: chain of a client": [chains.CHAIN_MAX, client_certificates.CHAIN_BYTES_MAX],
    "cert: roles": [
        cert.ROLES_MAX,
        cert_roles.BUNDLE_CHARACTERS_MAX,
        cert_roles.PATTERNS_MAX,
        cert_roles.RESPONDERS_MAX,
    ],
    "cert: CRLs": [revocation_lists.LISTS_MAX, revocation_lists.SERIALS_MAX, revocation_lists.LENIENT_BYTES_MAX],
    "entity or group": [
        attributes.ENTRIES_MAX,
        metadata.METADATA_BYTES_MAX,
        metadata.ENTRIES_MAX,
        attributes.NAME_CHARACTERS_MAX,
    ],
    "aliases of one mount that differ only in case": [SPELLINGS_MAX],
    "search for entities or groups": [SEARCHED_ALIASES_MAX],
    "order and search of entities by login": [display_names.SORTED_ENTITIES_MAX, display_names.WORDS_MAX],
    "groups of an entity": [attributes.ENTRIES_MAX],
    "group": [attributes.ENTRIES_MAX, attributes.ENTRIES_MAX, GROUPS_ABOVE_MAX],
    "write to a group": [groups.BODY_BYTES_MAX],
    "entities in one request": [
        entities.DELETED_AT_ONCE_MAX,
        entities.MERGED_AT_ONCE_MAX,
        entities.MERGED_MEMBERSHIPS_MAX,
    ],
    "MFA methods, enforcements": [mfa.RECORDS_MAX, mfa.RECORDS_BYTES_MAX],
    "logins of one entity that wait for a second factor": [UNFINISHED_MAX],
    "signing keys": [oidc_records.Key.count_max, oidc_keys.RETIRED_MAX],
    "OIDC roles, clients, assignments, scopes, providers": [oidc_records.Named.count_max],
    "lists in these": [
        attributes.ENTRIES_MAX,
        attributes.NAME_CHARACTERS_MAX,
        oidc_records.REFERENCES_MAX,
        oidc_records.REFERENCES_MAX - 1,
    ],
    "claims": [claims.TEMPLATE_CHARACTERS_MAX, claims.CLAIMS_BYTES_MAX],
    "parameter of `authorize` or `token`": [authorize.PARAMETER_CHARACTERS_MAX],
    "subscribers": [hub.SUBSCRIBERS_MAX],
    "patterns of a subscription": [
        selection.PATTERNS_MAX,
        selection.PATTERN_CHARACTERS_MAX,
        translate.STREAM_QUERY_FIELDS_MAX,
    ],
    "`filter`": [filters.FILTER_CHARACTERS_MAX, filters.DEPTH_MAX],
    "slow subscriber": [subscriber.WAITING_MAX, streaming.STALLED_SECONDS_MAX],
    "message to the server over a WebSocket": [websocket.MESSAGE_BYTES_MAX],
    "open requests for approval": [
        approvals.REQUESTER_REQUESTS_MAX,
        approvals.NAMESPACE_REQUESTS_MAX,
        BROWSER_REQUESTS_MAX,
    ],
    "request for approval": [approvals.BODY_BYTES_MAX, APPROVALS_MAX, REASON_CHARACTERS_MAX],
    "history of approvals": [history.ENTRIES_MAX, history.KEPT_DAYS],
    "webhooks": [webhook_records.WEBHOOKS_EACH_MAX, webhook_records.WEBHOOKS_MAX],
    "settings of a webhook": [
        webhooks.NAME_CHARACTERS_MAX,
        URL_CHARACTERS_MAX,
        webhooks.CA_CHARACTERS_MAX,
        token_fields.POLICIES_MAX,
        WRITERS_MAX,
    ],
    "secrets of a webhook": [webhooks.SECRETS_MAX, webhooks.OVERLAP_SECONDS_MAX // 3600],
    "delivery attempt": [
        webhook_records.TIMEOUT_SECONDS,
        webhooks.TIMEOUT_SECONDS_MAX,
        receiver.ADDRESSES_MAX,
        http_client.DROPPED_BYTES_MAX,
    ],
    "pause after a failed attempt": [sender.PAUSE_SECONDS_MAX, sender.RETRY_AFTER_SECONDS_MAX],
    "retention of events": [
        demand.LogSettings().retention_seconds,
        demand.RETENTION_SECONDS_MIN,
        demand.RETENTION_SECONDS_MAX // 86_400,
    ],
    "size of the event log": [demand.LogSettings().size_bytes_max, demand.SIZE_BYTES_MIN, demand.SIZE_BYTES_MAX],
    "request while the store is failing": [STORE_HOLD_SECONDS_MAX, StoreTiming().call_seconds],
    "PostgreSQL": [libpq.HOSTS_MAX, table.NAME_BYTES_MAX - len(table.SUFFIX), int(statements.LOCK_TIMEOUT[:-1])],
    "nodes without `ha_enabled`": [CUT_OFF_SILENCES * StoreTiming().silence_seconds],
    "traces that a process begins": [Traces().max_traces_per_second, sampling.BURST_SECONDS],
    "spans": [spans.CHILDREN_MAX, export.QUEUED_SPANS_MAX],
    "form of a page": [submission.FORM_BYTES_MAX, submission.FORM_FIELDS_MAX, submission.ANONYMOUS_FORM_BYTES_MAX],
    "session": [session.IDLE_SECONDS_MAX // 3600, cookies.VALUE_CHARACTERS_MAX],
    "selection list in a form": [references.OPTIONS_MAX, PAGE_NAMES, references.READS_MAX],
    "members of a group": [references.OPTIONS_MAX],
    "editors of a secret": [kv_form.ROWS_MAX, kv_form.KEYS_MAX],
    "search for policies and roles": [named_search.LISTS_MAX, named_search.NAMES_MAX],
    "count before a mount is disabled": [mount_contents.NAMES_MAX, mount_contents.LISTS_MAX],
    "comparison of folders": [
        environments.FOLDERS_MAX,
        environments.PAGE_SECRETS,
        environments.PAGE_CELLS,
        environments.SECRET_KEYS_MAX,
    ],
    "configuration, template source, `file`": [FILE_BYTES_MAX],
    "one rendering": [AGENT_BUDGET.steps, AGENT_BUDGET.value_characters, AGENT_BUDGET.characters],
    "agent's listener": [listeners.CONNECTIONS_MAX, listeners.HEAD_BYTES_MAX, listeners.SILENCE_SECONDS_MAX],
    "response of the server": [RESPONSE_BYTES_MAX],
    "cache": [cache.ENTRIES_MAX, cache.BYTES_MAX],
    "cache of static secrets": [cache.ENTRIES_MAX, cache.BYTES_MAX],
    "agent's subscription": [
        subscription.PATTERNS_MAX,
        subscription.QUERY_CHARACTERS_MAX,
        subscription.SILENCE_SECONDS_MAX,
    ],
    "annotated pod": [ANNOTATIONS_MAX, CONTAINERS_MAX, CONFIG_BYTES_MAX],
    "variable of `run`": [VARIABLE_BYTES_MAX + 1, MASKED_BYTES_MIN],
    "folder of `run`": [FOLDER_NAMES_MAX],
    "masked parts of one value of `run`": [secret_parts.PARTS_MAX, secret_parts.CHARACTERS_MAX],
    "call of a Kubernetes plugin": [
        rpc.MESSAGE_BYTES_MAX,
        PATIENCE_SECONDS,
        rpc.CALLS_MAX,
        rpc.THREADS_MAX,
        rpc.STREAMS_MAX,
    ],
}
"""The figures of each row, in their order; sizes in bytes or characters, times in seconds."""


def test_every_row_with_a_figure_is_checked() -> None:
    assert list(ROWS) == list(FIGURES)


@pytest.mark.parametrize("item", FIGURES)
def test_a_limit_is_what_the_page_says(item: str) -> None:
    written = re.findall(r"(?<![\w,-])(\d+(?:,\d{3})*) ?(Ki|Mi|Gi|minutes)?", ROWS[item])

    assert [int(number.replace(",", "")) * UNITS[unit] for number, unit in written] == FIGURES[item]
