"""Records as earlier releases wrote them. This version only reads these forms."""

import contextlib
from unittest.mock import patch

from msgspec import msgpack, structs

from conclave.core.background.member_indexing import MemberIndexing
from conclave.core.identity import groups
from conclave.core.identity.member_index import MemberIndex
from conclave.core.routing.namespaces import qualified
from conclave.core.tokens.store import DIRECT_PREFIX, TEXT_CHARACTERS, Tokens, direct_name_of
from conclave.crypto.primitives import new_base62

TOKEN_FORMS = INDEXED, DIRECT, BUCKETED = "indexed", "direct", "bucketed"


def tokens_in_form(form):
    """Let new tokens have the form of release 0.1.0 (indexed), of 0.1.1 (direct), or today's."""
    todays_ids = Tokens._new_ids

    def new_ids(self, chosen, namespace_id, now_ns, *, is_indexed):
        if form != DIRECT or chosen:
            return todays_ids(self, chosen, namespace_id, now_ns, is_indexed=is_indexed or form == INDEXED)
        text = qualified(DIRECT_PREFIX + new_base62(self._random, TEXT_CHARACTERS - 1), namespace_id)
        return text, direct_name_of(text), direct_name_of(text)

    return patch.object(Tokens, "_new_ids", new_ids)


def derived_lease_ids():
    """Let a token with a chosen text store no lease id, as up to release 0.1.1."""
    replace = structs.replace

    def without_lease_id(record, /, **changes):
        return record if changes.keys() == {"stored_lease_id"} else replace(record, **changes)

    return patch.object(structs, "replace", without_lease_id)


@contextlib.contextmanager
def unindexed_members(vault):
    """Let external groups get their members as in release 0.1.1. Afterwards, the leader starts to index them."""

    def join(self, group_id, entity_id):
        self._storage.put(f"member/{entity_id}/{group_id}", b"")
        group = self.find(group_id)
        if entity_id not in group.member_entity_ids and len(group.member_entity_ids) < groups.ENTRIES_MAX:
            members = [*group.member_entity_ids, entity_id]
            self._put(group_id, msgpack.encode(structs.replace(group, member_entity_ids=members)))
        self._changed()

    with (
        patch.object(groups.Groups, "join", join),
        patch.object(MemberIndex, "begin_if_empty", lambda _: None),
        patch.object(MemberIndexing, "step", lambda *_: 0),
    ):
        yield
    vault.fake.vault.background._indexing = MemberIndexing()
