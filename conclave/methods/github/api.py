"""The calls to GitHub's REST API: the owner of a token, and that user's organizations and teams.

GitHub limits the calls of each user, so a rate limit rejects one login, and does not count as an outage.

Source: GitHub's pages "Using pagination in the REST API", "Rate limits for the REST API" and
"Authenticating to the REST API".
"""

import math
import re
from functools import partial
from typing import Annotated, Final
from urllib.parse import quote, urlencode

from msgspec import Meta, Struct

from conclave.sdk import InvalidCredentials, InvalidRequest, Unavailable
from conclave.sdk.connectors.http_client import HttpClient, Reply, rejected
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
        self._token = token
        # The ids of organizations that GitHub has left out of a list, because the token is not authorized for their SAML
        # single sign-on. `_page` collects them, so that `_why_unlisted` can explain a rejected login.
        self._withheld: set[str] = set()
        self._headers = {"Accept": "application/vnd.github+json", "User-Agent": "conclave"}
        if token:
            self._headers["Authorization"] = f"Bearer {token}"

    async def member(self, organization_id: int, organization_name: str) -> Member:
        """Return the token's owner as a member of an organization. That is found by its id, or by its name if the id is 0.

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
            raise InvalidCredentials(f"user is not part of required org{self._why_unlisted(organization_id)}")
        teams = await linked_pages(partial(self._page, "/user/teams"), list[_Team], "page", "teams")
        organization = found[0]
        team_names: set[str] = set()
        for team in teams:
            if team.organization.id == organization.id:
                team_names |= {team.name, team.slug}
        return Member(user.login, organization, sorted(team_names))

    async def organization_id(self, name: str) -> int:
        """Return the id of an organization.

        Raises:
            InvalidRequest: GitHub does not show it.
        """
        reply = await self._call(f"/orgs/{quote(name, safe='')}")
        if not reply.is_success:
            raise InvalidRequest(
                self._failure(reply, f"unable to fetch the organization_id of {name}")
                + "; check organization and base_url, or set organization_id"
            )
        return reply.read(_Identified).id

    def _why_unlisted(self, organization_id: int) -> str:
        # Without the organization's id, any withheld one may be the required one.
        if str(organization_id) in self._withheld or (self._withheld and not organization_id):
            return ": the token is not authorized for the organization's SAML single sign-on; authorize it at GitHub"
        if self._token.startswith("github_pat_"):
            return (
                ": GitHub lists no organizations for a fine-grained token; use a classic token with the scope read:org"
            )
        return ""

    def _failure(self, reply: Reply, what: str) -> str:
        """Return a message with GitHub's own reason, and without the token."""
        body = reply.body.replace(self._token.encode(), b"[token]") if self._token else reply.body
        return str(rejected(Reply(reply.status, reply.reason, body), what))

    async def _page(self, path: str, position: dict[str, str]) -> Reply:
        reply = await self._get(f"{path}?{urlencode({**position, 'per_page': PAGE_ITEMS})}")
        notice = reply.headers.get("x-github-sso", "")
        if notice.startswith("partial-results"):
            self._withheld.update(re.findall(r"\d+", notice))
        return reply

    async def _get(self, path: str) -> Reply:
        reply = await self._call(path)
        shown = path.partition("?")[0]
        if reply.status == 401:
            raise InvalidCredentials(self._failure(reply, "GitHub rejects the token"))
        # A 404 for the lists of organizations and teams counts as a missing scope. For /user, it is an invalid response.
        if reply.status == 403 or (reply.status == 404 and shown != "/user"):
            hint = "; it needs the scope read:org" if reply.status == 404 else ""  # A 403 names its cause.
            raise InvalidCredentials(self._failure(reply, f"GitHub denies {shown} to the token") + hint)
        if reply.status != 200:
            raise Unavailable(self._failure(reply, f"GitHub's response to {shown}"))
        return reply

    async def _call(self, path: str) -> Reply:
        reply = await with_retries(
            lambda: self._client.call("GET", path, headers=self._headers),
            when=lambda each: is_transient(each) or _is_rate_limit(each),
            pause=_pause,
            seconds_max=UNNAMED_PAUSE_SECONDS,  # Our clients give up after a minute, and would not see a later error.
            is_idempotent=True,
        )
        if _is_rate_limit(reply):
            seconds = max(1, math.ceil(min(_pause(reply), PAUSE_SECONDS_MAX)))
            message = f"GitHub's rate limit is exceeded; try again in {seconds} seconds"
            raise TooManyRequests(message, headers={"Retry-After": str(seconds)})
        if reply.status >= 500:
            raise Unavailable(self._failure(reply, f"GitHub's response to {path.partition('?')[0]}"))
        return reply


def _is_rate_limit(reply: Reply) -> bool:
    is_marked = "retry-after" in reply.headers or _is_exhausted(reply) or b"rate limit" in reply.body[:1024]
    return reply.status == 429 or (reply.status == 403 and is_marked)


def _is_exhausted(reply: Reply) -> bool:
    return reply.headers.get("x-ratelimit-remaining") == "0"


def _pause(reply: Reply) -> float:
    """Return the seconds that GitHub asks for before the next attempt; 0 if it asks for none."""
    if "retry-after" in reply.headers or not _is_rate_limit(reply):
        return retry_after(reply)
    return reset_after(reply, "x-ratelimit-reset") if _is_exhausted(reply) else UNNAMED_PAUSE_SECONDS
