"""The response of `sys/access/show`: a person's logins, groups, grants, policies, tokens and leases.

* A *login* is a user or a role of an auth method (`logins.py`).
* A *grant* gives one level of access to one object. It is loaded like a policy, by a name that matches `GRANT_POLICY`.
* A *holder* has the policies and grants that apply together: those of a login, its entity and its groups (`holders.py`).
* The *sources* of a policy or grant say how the person gets it, such as "group ops" or "token".

The `Reader` hides the records that the client may not read. It also collects the notes about what the response leaves out.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from msgspec import Raw

from conclave.core.grants.former import is_carrier
from conclave.core.policy.rules import APPROVERS, Policy
from conclave.core.policy.store import PolicyStore
from conclave.core.request.outcomes import json_text
from conclave.core.routing.mounts import TOKEN_PATH
from conclave.core.tokens.store import TokenRecord
from conclave.formats.timestamps import rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.names import GRANT_POLICY
from conclave.system.access.holders import Holder, holders_of, sources_of, way
from conclave.system.access.logins import Login, Logins
from conclave.system.access.namesakes import note_namesakes
from conclave.system.access.people import SPELLINGS_SHOWN_MAX, Person, leases_held, tokens_of
from conclave.system.access.reader import PIECE, Reader


async def described(reader: Reader, person: Person) -> dict[str, Any]:
    """Return the data of the response."""
    entity = person.entity
    holders = await holders_of(reader, person)
    for holder in holders:
        if holder.caveat:
            reader.caveat(holder.caveat)
    await note_namesakes(reader, person, "access show", "is left out")
    await _note_directory_groups(reader, person)
    sources = sources_of((name, source) for each in holders for name, source in each.assigned)
    records = [each async for each in tokens_of(reader, person)]
    tokens = []
    async for record in cooperatively(records, PIECE):
        token = _token(reader, person, record)
        tokens.append(Raw(json_text(token)))  # Encoding all at the end would be one long step.
        if token["relation"] != "created":  # A token that they made for somebody else gives them nothing.
            _add_sources(reader, record, sources)
    leases = [
        {"lease_id": each.id, "expire_time": _time(reader, each.end_ns(reader.view))}
        async for each in leases_held(reader, records)
    ]
    # There is always a holder. If the person has an entity, all holders have that entity and its groups.
    any_holder = holders[0]
    groups = _groups(reader, person, any_holder)
    grants = list(_grants(reader, sources))
    policies = sorted(name for name in sources if not _is_of_grant(reader, name))
    return {
        # These are the fields `incomplete` and `caveats`, with the notes that the reader has collected up to here.
        **reader.remarks,
        "name": person.name,
        "entity_id": entity.id if entity else "",
        "entity_name": entity.name if entity else "",
        "disabled": any_holder.is_disabled,
        "logins": list(map(_login, person.logins)),
        "groups": groups,
        "grants": sorted(grants, key=lambda each: each["grant"]),
        "policies": [{"name": name, "sources": sources[name], "remark": _remark(reader, name)} for name in policies],
        "tokens": tokens,
        "leases": leases,
    }


def _add_sources(reader: Reader, token: TokenRecord, sources: dict[str, list[str]]) -> None:
    """Add the policies and grants that a person has only through a token."""
    for name in token.policies:
        sources.setdefault(name, ["token"])
    if token.holding and token.holding.role_id:  # It is from a role that many share, and has that role's grants.
        for name in reader.grants.names_of(token.holding.role_id):
            sources.setdefault(name, ["role of a login"])


def _groups(reader: Reader, person: Person, holder: Holder) -> list[dict[str, Any]]:
    direct = set(reader.identities.direct_group_ids(person.entity.id)) if person.entity else set()
    # A carrier is a group that release 0.6.0 has created only to assign grants.
    groups = sorted((each for each in holder.groups if not is_carrier(each)), key=lambda each: each.name)
    return [{"name": each.name, "id": each.id, "type": each.type, "direct": each.id in direct} for each in groups]


def _grants(reader: Reader, sources: Mapping[str, list[str]]) -> Iterator[dict[str, Any]]:
    """Yield a row for each grant, with a sentence such as "may read secret/shop/, as a member of ops".

    If a grant needs an approval, its approvers get a *right to approve*, whose name ends with `APPROVERS`. Such rights share
    one row if their sentences are the same.
    """
    seen: set[str] = set()
    for name in filter(GRANT_POLICY.fullmatch, sources):
        policy = reader.policy(name)
        if policy is None or policy.grant is None:
            continue
        # `words` is the level and the path, such as "read secret/shop/". `way` adds "may", and the groups among the sources.
        sentence = way(name, sources[name], policy.grant.words)["grant"]
        if not policy.grant.adding.rules:  # The grant permits nothing, and only demands an approval.
            sentence = f"needs an approval to {sentence.removeprefix('may ')}"
        is_right_to_approve = name.endswith(APPROVERS)
        if is_right_to_approve and sentence in seen:
            continue
        seen.add(sentence)
        _level, _, path = policy.grant.words.partition(" ")
        yield {
            "grant": sentence,
            "approval": ", ".join(sorted(_approver_names(policy))),
            "expire_time": _time(reader, policy.expires_ns),
            "path": "" if is_right_to_approve else path,
            "policy": name,
        }


def _approver_names(policy: Policy) -> set[str]:
    """Return the names of the groups that approve. For a factor without group names, that is the factor's own name."""
    names: set[str] = set()
    for control_group in policy.control_groups:
        for factor in control_group.factors:
            names.update(factor.group_names or [factor.name])
    return names


def _is_of_grant(reader: Reader, name: str) -> bool:
    """Tell whether a name is, or was, that of a grant without any written rules."""
    if not GRANT_POLICY.fullmatch(name):
        return False
    # A grant is a record of its own, so `stored` is None for it, also after its deletion. Release 0.6.0 stored grants as
    # policies. If such a policy has written rules, the response lists it among the policies.
    stored = PolicyStore.of(reader.view, with_expired=True).load(name)
    return stored is None or (stored.grant is not None and not stored.rules)


async def _note_directory_groups(reader: Reader, person: Person) -> None:
    # An auth method such as LDAP can give policies to the groups of its directory. Their members are not stored, so only a
    # token shows which of these policies a login got. The response must say that it may lack them.
    mounts = {each.mount.path for each in person.logins if each.kind == "user" and each.has_provider}
    if not mounts:
        return
    logins = await Logins.read(reader)
    groups = [each.spelling for each in logins if each.kind == "directory group" and each.mount.path in mounts]
    if groups:
        reader.note(
            f"This leaves out the policies from {', '.join(groups[:SPELLINGS_SHOWN_MAX])} or other groups of the "
            "directory, because their members are not stored. Give policies to external groups instead."
        )


def _remark(reader: Reader, policy: str) -> str:
    """Return "expired" for a policy that is still assigned but gives nothing, if the client may read it; otherwise ""."""
    valid = PolicyStore.of(reader.view)
    stored = PolicyStore.of(reader.view, with_expired=True)
    is_expired = not valid.exists(policy) and stored.exists(policy)
    return "expired" if is_expired and reader.permits(f"sys/policies/acl/{policy}", Operation.READ) else ""


def _login(login: Login) -> dict[str, Any]:
    return {
        "login": login.spelling,
        "kind": login.kind,
        "type": login.mount.type,
        "path": login.path,
        "usable": login.is_usable,
        "policies": list(sources_of(login.assigned)),
    }


def _token(reader: Reader, person: Person, token: TokenRecord) -> dict[str, Any]:
    if not token.path.startswith(TOKEN_PATH):
        relation = "login"
    elif token.entity_id in person.entity_ids:
        relation = "child"  # Another token has created it, and it has the person's entity.
    else:
        relation = "created"  # The person has created it, but it does not have their entity.
    # The wall clock may have jumped since the token's times were set. The copy corrects them for that, so that `_time` can
    # convert them with the present difference between the cluster's time and the wall clock.
    timed = token.by_wall_clock(reader.view)
    return {
        "accessor": token.accessor,
        "display_name": token.display_name,
        "path": token.path,
        "namespace": reader.view.above(token.namespace_id).namespace.path,
        "policies": token.policies,
        "relation": relation,
        "issue_time": _time(reader, timed.created_ns),
        "expire_time": _time(reader, timed.expires_ns),
    }


def _time(reader: Reader, time_ns: int) -> str | None:
    return rfc3339(reader.ctx.to_wall(time_ns, reader.ctx.now_ns)) if time_ns else None
