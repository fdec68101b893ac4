"""The tables of limits in docs/operations.md say what the code enforces."""

from pathlib import Path

import pytest

from conclave.api import fastlane, protocol, shared, wire
from conclave.core import audit, bodies, body_check, cidrs, crypto, mounts, policies, token_fields, token_roles
from conclave.core.quota_scopes import QUOTAS_MAX
from conclave.core.traits import ENTRIES_MAX, METADATA_BYTES_MAX, NAME_CHARACTERS_MAX
from conclave.engines import kv, kv_records
from conclave.engines.identity.entities import DELETED_AT_ONCE_MAX, MERGED_AT_ONCE_MAX
from conclave.engines.identity.groups import BODY_BYTES_MAX
from conclave.engines.transit import batches, keyset
from conclave.methods import approle, tokens
from conclave.storage.tree import DEPTH_MAX
from conclave.system.routes.policies import PATHS_MAX
from conclave.system.routes.tools import RANDOM_BYTES_MAX

PAGE = (Path(__file__).parent.parent.parent / "docs" / "operations.md").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "row",
    [
        f"| {wire.HEAD_BYTES_MAX >> 10} KiB; {fastlane.QUERY_FIELDS_MAX} query parameters |",
        f"| {fastlane.REQUEST_BYTES_MAX >> 20} MiB (`max_request_size`), {body_check.VALUES_MAX:,} values,",
        f" {body_check.DEPTH_MAX} levels |",
        f"| body without a token, or of names, lists and settings | {bodies.FIELDS_BYTES_MAX >> 20} MiB;",
        f"| form | {fastlane.FORM_BYTES_MAX >> 10} KiB, {fastlane.FORM_FIELDS_MAX:,} fields |",
        f"| {shared.HEAD_SECONDS_MAX} s for the headers; a body has to come",
        f" at {protocol.BODY_BYTES_PER_SECOND_MIN >> 10} KiB/s on average;",
        f"; an answer takes {shared.REQUEST_SECONDS_MAX} s |",
        f"| {shared.UNFINISHED_BYTES_MAX >> 20} MiB for a node |",
        f"| {protocol.CONNECTIONS_MAX:,} for each listener |",
        f"| batch for transit | {batches.ITEMS_MAX:,} items |",
        f"| capabilities | of {PATHS_MAX:,} paths |",
        f"| entities | {DELETED_AT_ONCE_MAX:,} to delete, {MERGED_AT_ONCE_MAX} to merge |",
        f"| random bytes | {RANDOM_BYTES_MAX:,} |",
        f"| secret | {bodies.VALUE_BYTES_MAX >> 20} MiB; {kv_records.VERSIONS_MAX:,} versions; {kv.CUSTOM_KEYS_MAX} keys",
        f"| path | {DEPTH_MAX} folders, each with a name of {kv.SEGMENT_BYTES_MAX:,} bytes |",
        f"| mount | a path of {mounts.PATH_CHARACTERS_MAX:,} characters |",
        f"| policy | {policies.POLICY_CHARACTERS_MAX:,} characters,",
        f"some 2,000 rules; a name of {policies.NAME_CHARACTERS_MAX} characters |",
        f"| token, role or user | {token_fields.POLICIES_MAX} policies; {cidrs.CIDRS_MAX:,} address ranges |",
        f"| metadata of a token | {tokens.NAMES_MAX} entries |",
        f"| secret id of AppRole | {approle.METADATA_MAX} entries of metadata |",
        f"| list of a token role | {token_roles.NAMES_MAX:,} entries |",
        f"| entity or group | {ENTRIES_MAX:,} policies; {METADATA_BYTES_MAX:,} bytes of metadata in {ENTRIES_MAX:,} entries;",
        f"entries; a name of {NAME_CHARACTERS_MAX} characters |",
        f"| group | {ENTRIES_MAX:,} groups in it; it is in {ENTRIES_MAX:,} others; a write of {BODY_BYTES_MAX >> 20} MiB,",
        f"| entity | is in {ENTRIES_MAX:,} groups |",
        f"| transit key | {keyset.VERSIONS_MAX:,} versions, {keyset.VERSIONS_BYTES_MAX:,} bytes altogether:",
        f"| password | {crypto.PASSWORD_BYTES_MAX} bytes |",
        f"| audit devices | {audit.DEVICES_MAX} |",
        f"| quotas | {QUOTAS_MAX} of each kind |",
    ],
)
def test_a_limit_is_what_the_page_says(row: str) -> None:
    assert row in PAGE
