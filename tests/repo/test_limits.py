"""The tables of limits in docs/reference/limits.md say what the code enforces."""

from pathlib import Path

import pytest

from conclave.api import connection, listener_context
from conclave.api.protocol import head, translate
from conclave.core.audit import broker
from conclave.core.identity.attributes import ENTRIES_MAX, NAME_CHARACTERS_MAX
from conclave.core.policy import policies
from conclave.core.quotas.scopes import QUOTAS_MAX
from conclave.core.routing import mounts
from conclave.core.tokens import roles
from conclave.crypto import primitives
from conclave.engines.identity.entities import DELETED_AT_ONCE_MAX, MERGED_AT_ONCE_MAX
from conclave.engines.identity.groups import BODY_BYTES_MAX
from conclave.engines.kv import records, v2
from conclave.engines.transit import batches, keyset
from conclave.methods import approle, tokens
from conclave.sdk import body_check
from conclave.sdk.auth import token_fields
from conclave.sdk.fields import bodies, cidrs
from conclave.sdk.fields.metadata import METADATA_BYTES_MAX
from conclave.storage.barrier.tree import DEPTH_MAX
from conclave.system.routes.policies import PATHS_MAX
from conclave.system.routes.tools import RANDOM_BYTES_MAX

PAGE = (Path(__file__).parent.parent.parent / "docs" / "reference/limits.md").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "row",
    [
        f"| {head.HEAD_BYTES_MAX >> 10} KiB; {translate.QUERY_FIELDS_MAX} query parameters |",
        f"| {translate.REQUEST_BYTES_MAX >> 20} MiB (`max_request_size`), {body_check.VALUES_MAX:,} values,",
        f" {body_check.DEPTH_MAX} levels |",
        f"| body without a token, or of names, lists and settings | {bodies.FIELDS_BYTES_MAX >> 20} MiB;",
        f"| form | {translate.FORM_BYTES_MAX >> 10} KiB, {translate.FORM_FIELDS_MAX:,} fields |",
        f"| {listener_context.HEAD_SECONDS_MAX} s for the headers; a body has to come",
        f" at {connection.BODY_BYTES_PER_SECOND_MIN >> 10} KiB/s on average;",
        f"; a response takes {listener_context.REQUEST_SECONDS_MAX} s |",
        f"| {listener_context.UNFINISHED_BYTES_MAX >> 20} MiB for a node |",
        f"| {connection.CONNECTIONS_MAX:,} for each listener |",
        f"| batch for transit | {batches.ITEMS_MAX:,} items |",
        f"| capabilities | of {PATHS_MAX:,} paths |",
        f"| entities | {DELETED_AT_ONCE_MAX:,} to delete, {MERGED_AT_ONCE_MAX} to merge |",
        f"| random bytes | {RANDOM_BYTES_MAX:,} |",
        f"| secret | {bodies.VALUE_BYTES_MAX >> 20} MiB; {records.VERSIONS_MAX:,} versions; {v2.CUSTOM_KEYS_MAX} keys",
        f"| path | {DEPTH_MAX} directories, each with a name of {v2.SEGMENT_BYTES_MAX:,} bytes |",
        f"| mount | a path of {mounts.PATH_CHARACTERS_MAX:,} characters |",
        f"| policy | {policies.POLICY_CHARACTERS_MAX:,} characters,",
        f"some 2,000 rules; a name of {policies.NAME_CHARACTERS_MAX} characters |",
        f"| token, role or user | {token_fields.POLICIES_MAX} policies; {cidrs.CIDRS_MAX:,} address ranges |",
        f"| metadata of a token | {tokens.NAMES_MAX} entries |",
        f"| secret id of AppRole | {approle.METADATA_MAX} entries of metadata |",
        f"| list of a token role | {roles.NAMES_MAX:,} entries |",
        f"| entity or group | {ENTRIES_MAX:,} policies; {METADATA_BYTES_MAX:,} bytes of metadata in {ENTRIES_MAX:,} entries;",
        f"entries; a name of {NAME_CHARACTERS_MAX} characters |",
        f"| group | {ENTRIES_MAX:,} groups in it; it is in {ENTRIES_MAX:,} others; a write of {BODY_BYTES_MAX >> 20} MiB,",
        f"| entity | is in {ENTRIES_MAX:,} groups |",
        f"| transit key | {keyset.VERSIONS_MAX:,} versions, {keyset.VERSIONS_BYTES_MAX:,} bytes altogether:",
        f"| password | {primitives.PASSWORD_BYTES_MAX} bytes |",
        f"| audit devices | {broker.DEVICES_MAX} |",
        f"| quotas | {QUOTAS_MAX} of each kind |",
    ],
)
def test_a_limit_is_what_the_page_says(row: str) -> None:
    assert row in PAGE
