"""Changes of IAM policies: the roles of one service account are added or removed, and all else stays as it is.

Each resource at Google has one policy, which can only be written as a whole. Its `bindings` each give a role to a list of
members. A BigQuery dataset has an `access` list instead, whose *entries* each give a role to one member. The engine's own
`Bindings` are something else: the roles of one account, by resource.

A policy is written with the etag that it was read with. If another writer came between, both steps are repeated. Policies
are read in version 3 where it exists, so that conditions survive; bindings with a condition are never changed.

A mount's own changes of one policy take turns, under a lock. The lock is held for one attempt only, so a change that waits
until Google knows a new account lets the others go first.

Source: Google's pages "Understanding allow policies" and "Retry failed requests"; BigQuery v2 `datasets.patch`.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.engines.gcp.bindings import Bindings, by_resource
from conclave.engines.gcp.resources import Resource, Style
from conclave.providers.google.api import Google, is_temporary, repeated, result
from conclave.sdk import RequestError, Unavailable
from conclave.sdk.connectors.http_client import Reply
from conclave.sdk.connectors.locks import locked

type Policy = dict[str, Any]
type Roles = dict[Resource, set[str]]

CALLS_AT_ONCE: Final = 8
_VERSION: Final = 3
_FORBIDDEN_BY_POLICY: Final = re.compile(rb"constraints/|permitted customer")
"""Finds the rejection of a member by an organization policy, which no retry can help.

Only the body tells it apart: its status is that of a conflict, or of an unknown account.
"""
_DATASET_ROLES: Final = {
    "OWNER": "roles/bigquery.dataOwner",
    "WRITER": "roles/bigquery.dataEditor",
    "READER": "roles/bigquery.dataViewer",
}
"""A dataset returns these roles by their older names."""


class _Binding(Struct):
    role: str
    members: list[str] = []


class _Entry(Struct, rename="camel"):
    role: str = ""
    user_by_email: str = ""
    iam_member: str = ""


class _Shape(Struct):
    """What a policy or a dataset must have. Without an etag, a write would replace the changes of others."""

    etag: str
    bindings: list[_Binding] = []
    access: list[_Entry] = []


async def held_roles(google: Google, email: str, bindings: Bindings) -> Roles:
    """Return the roles that an account has on the resources of bindings. This proves that their policies can be read."""

    async def held(resource: Resource, _: set[str]) -> tuple[Resource, set[str]]:
        return resource, _roles_of(_policy(await repeated(lambda: _read(google, resource))), email)

    return dict(await _for_each(bindings, held))


class Change:
    """A change of one account's roles. It records its progress, for the caller to read after a failure.

    Attributes:
        sent: the roles that a write has changed, or may still change.
        confirmed: those that Google has confirmed to be changed.
    """

    def __init__(self, google: Google, email: str) -> None:
        self._google = google
        self._email = email
        self.sent: Roles = {}
        self.confirmed: Roles = {}

    async def grant(self, bindings: Bindings, *, is_new: bool) -> None:
        """Add roles. If the account `is_new`, Google may not know it yet, so that rejection is retried."""

        def is_account_unknown(reply: Reply) -> bool:
            if not is_new or reply.status != HTTPStatus.BAD_REQUEST:
                return False
            return self._email.encode() in reply.body and not _FORBIDDEN_BY_POLICY.search(reply.body)

        def may_succeed_later(reply: Reply) -> bool:
            return _is_busy(reply) or is_account_unknown(reply)

        async def add(resource: Resource, roles: set[str]) -> None:
            def edit(policy: Policy) -> Policy:
                return _added(policy, resource, self._email, roles)

            reply = await repeated(lambda: self._attempt(resource, edit), may_succeed_later)
            # This raises if the call has failed. `is_late` makes the error `Unavailable`, with the advice to try again.
            result(reply, dict, is_late=may_succeed_later(reply))

        await _for_each(bindings, add)

    async def withdraw(self, bindings: Bindings, *, accepts_denial: bool) -> None:
        """Remove roles. A resource that no longer exists counts as success.

        Google may report a missing resource with a denial. With `accepts_denial`, a denial counts as success, too.
        """

        async def remove(resource: Resource, roles: set[str]) -> None:
            def edit(policy: Policy) -> Policy:
                return _removed(policy, self._email, roles)

            reply = await repeated(lambda: self._attempt(resource, edit), _is_busy)
            is_denied = reply.status == HTTPStatus.FORBIDDEN and not is_temporary(reply)
            is_gone = reply.status == HTTPStatus.NOT_FOUND or (is_denied and accepts_denial)
            if not is_gone:
                result(reply, dict)

        await _for_each(bindings, remove)

    async def _attempt(self, resource: Resource, edit: Callable[[Policy], Policy]) -> Reply:
        """Read, edit and write a policy; return the last response."""
        async with locked(self._google.ctx, [f"policy/{resource.service}/{resource.name}"], "the policy"):
            reply = await _read(self._google, resource)
            sent_earlier = self.sent.get(resource, set())
            if reply.is_success:
                before = _policy(reply)
                after = edit(before)
                if after != before:
                    # The roles are recorded before the write, because it may take effect even if no response arrives.
                    changed = _roles_of(before, self._email) ^ _roles_of(after, self._email)
                    self.sent[resource] = sent_earlier | changed
                    reply = await _write(self._google, resource, after)
        # `reply` is that of the write, or of the read if nothing was written. A read that needs no edit confirms the roles
        # of earlier attempts, too. After a server error, the write may have had its effect, so its roles stay in `sent`.
        if reply.is_success:
            self.confirmed[resource] = self.sent.get(resource, set())
        elif 400 <= reply.status < 500:  # Google has rejected the call, so this attempt has changed nothing.
            self.sent[resource] = sent_earlier
        return reply


async def _for_each[T](bindings: Bindings, work: Callable[[Resource, set[str]], Awaitable[T]]) -> list[T]:
    """Work on all resources, even if one fails; then raise the first rejection, or else the first `Unavailable`."""
    places = asyncio.Semaphore(CALLS_AT_ONCE)
    failures = []
    results = []

    async def run(resource: Resource, roles: set[str]) -> None:
        try:
            async with places:
                results.append(await work(resource, roles))
        except RequestError as error:
            failures.append(type(error)(f'IAM policy of "{resource.name}": {error}'))

    async with asyncio.TaskGroup() as group:
        for resource, roles in by_resource(bindings).items():
            group.create_task(run(resource, roles))
    if failures:
        rejections = [error for error in failures if not isinstance(error, Unavailable)]
        raise rejections[0] if rejections else failures[0]
    return results


def _is_busy(reply: Reply) -> bool:
    is_conflict = reply.status in (HTTPStatus.CONFLICT, HTTPStatus.PRECONDITION_FAILED)
    return is_temporary(reply) or (is_conflict and not _FORBIDDEN_BY_POLICY.search(reply.body))


def _policy(reply: Reply) -> Policy:
    policy = result(reply, dict[str, Any])
    try:
        msgspec.convert(policy, _Shape)
    except msgspec.ValidationError:
        raise Unavailable("Google responds with something that is not a policy") from None
    return policy


async def _read(google: Google, resource: Resource) -> Reply:
    service = resource.service
    path = resource.path
    version = str(_VERSION)
    send = partial(google.call, repeats=lambda _: False, is_idempotent=False)  # The caller repeats it.
    match resource.style:
        case Style.POST | Style.TABLE:
            requested = _VERSION if resource.style is Style.POST else 1  # BigQuery's tables permit only version 1.
            options = {"options": {"requestedPolicyVersion": requested}}
            return await send("POST", service, path, options, verb="getIamPolicy")
        case Style.GET | Style.POST_QUERY:
            method = "GET" if resource.style is Style.GET else "POST"
            query = {"options.requestedPolicyVersion": version}
            return await send(method, service, path, verb="getIamPolicy", query=query)
        case Style.COMPUTE | Style.STORAGE:
            end = "getIamPolicy" if resource.style is Style.COMPUTE else "iam"
            return await send("GET", service, [*path, end], query={"optionsRequestedPolicyVersion": version})
        case Style.OBJECT:
            return await send("GET", service, [*path, "iam"])
        case Style.DATASET:
            return await send("GET", service, path, query={"accessPolicyVersion": version})


async def _write(google: Google, resource: Resource, policy: Policy) -> Reply:
    async def send(method: str, path: list[str], value: Policy, **more: Any) -> Reply:
        return await google.call(
            method, resource.service, path, value, repeats=lambda _: False, is_idempotent=False, **more
        )

    match resource.style:
        case Style.COMPUTE:
            return await send("POST", [*resource.path, "setIamPolicy"], {"policy": policy})
        case Style.STORAGE | Style.OBJECT:
            return await send("PUT", [*resource.path, "iam"], policy)
        case Style.DATASET:
            query = {"accessPolicyVersion": str(_VERSION)}
            headers = {"If-Match": policy["etag"]}
            return await send("PATCH", resource.path, {"access": policy["access"]}, query=query, headers=headers)
        case _:
            return await send("POST", resource.path, {"policy": policy}, verb="setIamPolicy")


def _roles_of(policy: Policy, email: str) -> set[str]:
    member = f"serviceAccount:{email}"
    bound = {each["role"] for each in _unconditional(policy, "bindings") if member in each.get("members", ())}
    return bound | {_entry_role(each) for each in _unconditional(policy, "access") if each.get("userByEmail") == email}


def _added(policy: Policy, resource: Resource, email: str, roles: set[str]) -> Policy:
    missing = sorted(roles - _roles_of(policy, email))
    if not missing:
        return policy
    if resource.style is Style.DATASET:
        return policy | {
            "access": [*policy.get("access", ()), *({"role": each, "userByEmail": email} for each in missing)]
        }
    bindings = [dict(each) for each in policy.get("bindings", ())]
    for role in missing:
        binding = next((each for each in bindings if each["role"] == role and not each.get("condition")), None)
        if binding is None:
            binding = {"role": role}
            bindings.append(binding)
        binding["members"] = [*binding.get("members", ()), f"serviceAccount:{email}"]
    return policy | {"bindings": bindings}


def _removed(policy: Policy, email: str, roles: set[str]) -> Policy:
    def is_ours(member: str) -> bool:
        return member == f"serviceAccount:{email}" or member.startswith(f"deleted:serviceAccount:{email}?")

    def stays(entry: Policy) -> bool:
        is_account = entry.get("userByEmail") == email or is_ours(entry.get("iamMember", ""))
        return not is_account or bool(entry.get("condition")) or _entry_role(entry) not in roles

    def reduced(binding: Policy) -> Policy:
        if binding["role"] not in roles or binding.get("condition"):
            return binding
        return binding | {"members": [each for each in binding.get("members", ()) if not is_ours(each)]}

    if "access" in policy:
        return policy | {"access": list(filter(stays, policy["access"]))}
    if "bindings" in policy:
        return policy | {"bindings": [each for each in map(reduced, policy["bindings"]) if each.get("members")]}
    return policy


def _unconditional(policy: Policy, field: str) -> Iterable[Policy]:
    return (each for each in policy.get(field, ()) if not each.get("condition"))


def _entry_role(entry: Policy) -> str:
    role: str = entry.get("role", "")
    return _DATASET_ROLES.get(role, role)
