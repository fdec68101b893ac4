"""Groups and custom schemas of a user from the Directory API of Google Workspace, for the provider `gsuite`.

A *custom schema* is a set of extra fields that an organization has defined for its users.

Source: Google's reference "Admin SDK: Directory API", `groups.list` and `users.get`.
"""

from http import HTTPStatus
from itertools import batched
from typing import Any, Final
from urllib.parse import quote, urlencode

from msgspec import Struct

from conclave.methods.jwt.google_credentials import AccessTokens
from conclave.methods.jwt.provider_config import ProviderConfig
from conclave.providers.google.api import repeated
from conclave.sdk import InvalidRequest, MountContext, Unavailable
from conclave.sdk.connectors.http_client import HttpClients, rejected
from conclave.sdk.cooperative import together

DIRECTORY_ADDRESS: Final = "https://admin.googleapis.com/admin/directory/v1"
GROUPS_MAX: Final = 1000
"""Limit of a user's groups, the same as for an entity."""
PAGE_GROUPS: Final = 200
"""The largest page that Google gives."""
PAGES_MAX: Final = 50
CALLS_AT_ONCE: Final = 16


class _Group(Struct):
    email: str


class _Page(Struct, rename="camel"):
    groups: list[_Group] = []
    next_page_token: str = ""


class _User(Struct, rename="camel"):
    custom_schemas: dict[str, dict[str, Any]] = {}


class Workspace:
    """The directory of one mount.

    Its methods raise `InvalidRequest` for a user whom it does not know, and `Unavailable` for its own failures.
    """

    def __init__(self, config: ProviderConfig) -> None:
        self._config = config
        self._clients = HttpClients()
        self._tokens = AccessTokens(config, self._clients)

    async def groups(self, ctx: MountContext, user: str) -> list[str]:
        """Return the addresses of a user's groups, and of the groups above them up to the configured depth."""
        # Each round asks for the groups of `members`: first of the user, then of the groups that the round before has added.
        found: set[str] = set()
        members = [user]
        for _ in range(self._config.groups_recurse_max_depth + 1):
            known = set(found)
            for some in batched(members, CALLS_AT_ONCE, strict=False):
                await together(self._add_groups(ctx, member, found) for member in some)
            members = sorted(found - known)
            if not members:
                break
        return sorted(found)

    async def custom_schemas(self, ctx: MountContext, user: str) -> dict[str, dict[str, Any]]:
        """Return the fields of a user in the configured schemas, by the schema's name."""
        mask = ",".join(name.strip() for name in self._config.user_custom_schemas.split(","))
        query = {"projection": "custom", "customFieldMask": mask, "fields": "customSchemas"}
        return (await self._get(ctx, f"users/{quote(user, safe='')}", query, _User)).custom_schemas

    async def aclose(self) -> None:
        """Close the connections."""
        await self._clients.aclose()

    async def _add_groups(self, ctx: MountContext, member: str, found: set[str]) -> None:
        query = {"userKey": member, "maxResults": str(PAGE_GROUPS), "fields": "nextPageToken,groups(email)"}
        if self._config.domain:
            query["domain"] = self._config.domain
        for _ in range(PAGES_MAX):
            page = await self._get(ctx, "groups", query, _Page)
            found.update(group.email for group in page.groups)
            if len(found) > GROUPS_MAX:
                raise InvalidRequest(f"a login can have at most {GROUPS_MAX} groups")
            if not page.next_page_token:
                return
            query["pageToken"] = page.next_page_token
        raise Unavailable(f"Google's directory sends more than {PAGES_MAX} pages of groups")

    async def _get[T](self, ctx: MountContext, path: str, query: dict[str, str], as_type: type[T]) -> T:
        headers = {"Authorization": f"Bearer {await self._tokens.current(ctx)}"}
        address = f"{DIRECTORY_ADDRESS}/{path}?{urlencode(query)}"
        reply = await repeated(lambda: self._clients.call("GET", address, headers=headers))
        if reply.is_success:
            return reply.read(as_type)
        if reply.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):  # The key file may have been replaced.
            self._tokens.forget()
        error = rejected(reply, "Google's directory rejects the request")
        if reply.status in (HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND):
            raise error  # an `InvalidRequest`
        raise Unavailable(*error.messages)  # Any other status, even a 403, is not the fault of the user who logs in.
