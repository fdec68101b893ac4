"""The calls to GitHub's REST API: the owner of a token, and that user's organizations and teams.

GitHub limits the calls of each user, so a rate limit rejects one login, and does not count as an outage.

Source: GitHub's pages "Using pagination in the REST API" and "Rate limits for the REST API".
"""

import math
from functools import partial
from typing import Annotated, Final
from urllib.parse import quote, urlencode

from msgspec import Meta, Struct

from conclave.sdk import InvalidCredentials, InvalidRequest, Unavailable
from conclave.sdk.connectors.http_client import HttpClient, Reply
from conclave.sdk.connectors.paging import linked_pages
from conclave.sdk.connectors.retries import is_transient, reset_after, retry_after, with_retries
from conclave.sdk.errors import TooManyRequests

DEFAULT_ADDRESS: Final = "https://api.github.com"
PAGE_ITEMS: Final = 100
"""The most that GitHub returns."""
UNNAMED_PAUSE_SECONDS: Final = 60.0
"""What GitHub asks for after a rate limit whose response names no time."""
PAUSE_SECONDS_MAX: Final = 3600.0
"""The window of GitHub's rate limits."""

_Name = Annotated[str, Meta(min_length=1, max_length=255)]
_Id = Annotated[int, Meta(gt=0, le=(1 << 63) - 1)]


class Organization(Struct, frozen=True):
    """An organization at GitHub."""

    id: _Id
    login: _Name


class Member(Struct, frozen=True):
    """A member of the configured organization."""

    name: str
    organization: Organization
    teams: list[str]  # the name and the slug of each team in that organization


class _User(Struct):
    login: _Name


class _Identified(Struct):
    id: _Id


class _Team(Struct):
    name: _Name
    slug: _Name
    organization: _Identified


class GitHubApi:
    """Calls with one access token, or with none.

    Each raises `Unavailable` if GitHub gives no valid response, and `TooManyRequests` at a rate limit.
    """

    def __init__(self, client: HttpClient, token: str) -> None:
        self._client = client
        self._headers = {"Accept": "application/vnd.github+json", "User-Agent": "conclave"}
        if token:
            self._headers["Authorization"] = f"Bearer {token}"

    async def member(self, organization_id: int, organization_name: str) -> Member:
        """Return the token's owner. The organization's name counts only if its id is 0.

        Raises:
            InvalidCredentials: the token is invalid, or its owner is no member.
        """
        user = (await self._get("/user")).read(_User)
        joined = await linked_pages(partial(self._page, "/user/orgs"), list[Organization], "page", "organizations")
        if organization_id:
            found = [each for each in joined if each.id == organization_id]
        else:
            found = [each for each in joined if each.login.lower() == organization_name.lower()]
        if not found:
            raise InvalidCredentials("user is not part of required org")
        teams = await linked_pages(partial(self._page, "/user/teams"), list[_Team], "page", "teams")
        names = {name for team in teams if team.organization.id == found[0].id for name in (team.name, team.slug)}
        return Member(user.login, found[0], sorted(names))

    async def organization_id(self, name: str) -> int:
        """Return the id of an organization.

        Raises:
            InvalidRequest: GitHub does not show it.
        """
        reply = await self._call(f"/orgs/{quote(name, safe='')}")
        if not reply.is_success:
            raise InvalidRequest(
                f"unable to fetch the organization_id of {name}: GitHub responds with {reply.status}; "
                "check organization and base_url, or set organization_id"
            )
        return reply.read(_Identified).id

    async def _page(self, path: str, position: dict[str, str]) -> Reply:
        return await self._get(f"{path}?{urlencode({**position, 'per_page': PAGE_ITEMS})}")

    async def _get(self, path: str) -> Reply:
        reply, shown = await self._call(path), path.partition("?")[0]
        if reply.status == 401:
            raise InvalidCredentials("GitHub rejects the token: 401 Bad credentials")
        if reply.status == 403 or (reply.status == 404 and shown != "/user"):
            raise InvalidCredentials(
                f"GitHub denies {shown} to the token ({reply.status}); it needs the scope read:org"
            )
        if reply.status != 200:
            raise Unavailable(f"GitHub responds to {shown} with {reply.status}")
        return reply

    async def _call(self, path: str) -> Reply:
        reply = await with_retries(
            lambda: self._client.call("GET", path, headers=self._headers),
            when=lambda each: is_transient(each) or _is_rate_limit(each),
            pause=_pause,
        )
        if _is_rate_limit(reply):
            seconds = max(1, math.ceil(min(_pause(reply), PAUSE_SECONDS_MAX)))
            message = f"GitHub's rate limit is exceeded; try again in {seconds} seconds"
            raise TooManyRequests(message, headers={"Retry-After": str(seconds)})
        if reply.status >= 500:
            raise Unavailable(f"GitHub responds to {path.partition('?')[0]} with {reply.status}")
        return reply


def _is_rate_limit(reply: Reply) -> bool:
    is_marked = "retry-after" in reply.headers or _is_exhausted(reply) or b"rate limit" in reply.body[:1024]
    return reply.status == 429 or (reply.status == 403 and is_marked)


def _is_exhausted(reply: Reply) -> bool:
    return reply.headers.get("x-ratelimit-remaining") == "0"


def _pause(reply: Reply) -> float:
    if "retry-after" in reply.headers or not _is_rate_limit(reply):
        return retry_after(reply)
    return reset_after(reply, "x-ratelimit-reset") if _is_exhausted(reply) else UNNAMED_PAUSE_SECONDS
