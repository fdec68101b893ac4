"""Everything that a page or an action uses: the request, the session, the API, and the ways to respond.

The web interface is rendered on the server. A *page* responds to a GET, and an *action* to the POST of a form. An action
usually redirects to a page, and passes it a *notice* with its result in a cookie. Each request gets one `PageContext`. Its
`path` and `form` are set by the code that routes the request, and `load_mounts` fills in the mounts, sidebar and tabs.
"""

import math
import re
from collections.abc import Iterable
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

from msgspec import Struct
from starlette.requests import Request as HttpRequest
from starlette.responses import RedirectResponse, Response

from conclave.api.listener_context import Caller, ListenerContext
from conclave.formats.text import clean_value
from conclave.storage.barrier.derived_keys import CookieKeys
from conclave.ui import csrf, navigation, rendering, session
from conclave.ui.addresses import address_of
from conclave.ui.client import ApiClient
from conclave.ui.cookies import Cookies
from conclave.ui.mounts import Mount, Mounts
from conclave.ui.submission import Fields
from conclave.ui.tabs import Tab, tabs_of

NOTICE_SECONDS_MAX: Final = 60
NOTICE_CHARACTERS_MAX: Final = 150
NOTICE_WARNINGS_MAX: Final = 3
"""A notice with its warnings must fit into a cookie."""
ORIGIN_CHARACTERS_MAX: Final = 300
"""A host name has at most 253."""
_ORIGIN: Final = re.compile(rf"https?://[\w.:\[\]-]{{1,{ORIGIN_CHARACTERS_MAX}}}", re.ASCII)


class ProxiedOrigin(Struct, array_like=True):
    """A cookie with the browser's `actual` origin, where a proxy makes the request's headers suggest an `apparent` one.

    Browsers also send a cookie to the other ports of its host. So it applies only to requests with the same apparent origin.
    """

    apparent: str
    actual: str


class Notice(Struct, array_like=True):
    """The result of an action, for the page that it redirects to."""

    text: str
    warnings: list[str] = []


class PageContext:
    """One request to the web interface.

    Attributes:
        path: the API path that the address mirrors.
        namespace: from the address, without slashes around it; empty for the root namespace.
        form: the fields of a POST.
        origin: this server as the browser addresses it: "https://vault.example.com".
        session: None before a login.
        api: calls with the session's token, in the namespace.
        mounts: those that the token sees; none on pages that need no session.
        subject: the mount that the page is about.
        tabs: those of the subject that the token may open.
        changes_address: the stream of the page's events; empty if it does not follow any.
        is_polled: whether the open page is fetched again from time to time.
    """

    def __init__(self, listener: ListenerContext, request: HttpRequest) -> None:
        caller: Caller = request.state.caller
        self.listener = listener
        self.request = request
        self.query = request.query_params
        self.form = Fields()
        self.path = ""
        self.namespace = clean_value(self.query.get("namespace", "")).strip("/")
        self.is_sealed = listener.rules.is_sealed
        self.cookies = Cookies(request.cookies, partial(_cookie_keys, listener), is_secure=caller.has_tls)
        self.origin = self._browser_origin(has_tls=caller.has_tls)
        self.cookies.is_secure |= self.origin.startswith("https:")
        self.session = self.cookies.get(session.COOKIE, session.Session)
        # `home` is the token's own namespace, which can differ from that of the page.
        token, home = (self.session.token, self.session.namespace) if self.session else ("", None)
        self.api = ApiClient(listener, caller, token, self.namespace, home)
        self.mounts = Mounts(self.api)
        self.sidebar: dict[str, list[navigation.Entry]] = {}
        self.subject: Mount | None = None
        self.tabs: list[Tab] = []
        self.changes_address = ""
        self.is_polled = False
        self._may_subscribe = False

    def _browser_origin(self, *, has_tls: bool) -> str:
        """Return this server's origin as the browser addresses it.

        A proxy may hide the scheme and the host. Browsers name both only in the `Origin` header of a POST, such as the
        login. So a cookie remembers that header for later requests.
        """
        headers = self.request.headers
        is_https = has_tls or headers.get("x-forwarded-proto", "").lower().startswith("https")
        apparent = f"{'https' if is_https else 'http'}://{csrf.host_of(headers)}"
        remembered = self.cookies.get("origin", ProxiedOrigin)
        origin = remembered.actual if remembered and remembered.apparent == apparent else apparent
        named = headers.get("origin", "")
        names_another_origin = self.is_post and named != origin
        if names_another_origin and _ORIGIN.fullmatch(named) and csrf.is_same_origin(headers):
            origin = named
            if len(apparent) <= ORIGIN_CHARACTERS_MAX:
                self.cookies.set("origin", ProxiedOrigin(apparent, origin), math.inf)
            # Send the CSRF cookie again, because the first page could not know whether the cookie needs `Secure`.
            self.cookies.set_text(csrf.COOKIE, self.csrf_token)
        return origin

    async def load_mounts(self) -> None:
        """Fetch the page's mount, the entries of the sidebar and the tabs, which also checks the session's token.

        Raises:
            RequestError: the token is invalid or belongs to another namespace, or the cluster is unavailable.
        """
        self.mounts = Mounts(self.api)
        await self.mounts.load()
        self.subject = await self.mounts.subject_of(self.path)
        if self.subject is not None:
            await self.subject.load_engine()
        tabs = tabs_of(self.subject) if self.subject else []
        permissions = await self.api.permissions(
            [*navigation.NEEDED_PATHS, *navigation.EVENT_ROUTES, *(tab.path for tab in tabs if tab.needs)]
        )
        self._may_subscribe = bool(navigation.events_route(permissions))
        self.tabs = [tab for tab in tabs if tab.is_allowed(permissions)]
        self.sidebar = navigation.sidebar(
            self.mounts.first, permissions, is_in_root=not self.namespace, approvals=self.mounts.approvals or 0
        )

    def follow(self, *patterns: str) -> None:
        """Have the open page updated after the events of some paths. The result of an action is never replaced."""
        if self._may_subscribe and not self.is_post:
            query = urlencode([("path", each) for each in (*patterns, *navigation.MOUNT_EVENTS)])
            self.changes_address = self.url(navigation.CHANGES_PATH) + ("&" if self.namespace else "?") + query

    def poll(self) -> None:
        """Have the open page fetched again from time to time.

        This replaces `follow` on pages about approvals, because few requesters and approvers may subscribe to events.
        """
        self.is_polled = not self.is_post

    def note_dependent(self, name: str, *, exists: bool = True) -> None:
        """Remember a lease or a child token that signing out would revoke, so that the sign-out asks first.

        With `exists=False`, forget it again.
        """
        assert self.session is not None, "the page is authenticated"
        session.note_dependent(self.session, self.cookies, name, exists=exists)

    @property
    def is_background(self) -> bool:
        """Whether a script refreshes the page. That neither extends the session nor uses up a notice."""
        return not self.is_post and "x-background" in self.request.headers

    @property
    def mount(self) -> Mount:
        """The mount of a page that is declared for an engine."""
        found = self.mounts.known_at(self.path)
        assert found is not None, "the page was found by its mount"
        return found

    @property
    def is_post(self) -> bool:
        return self.request.method == "POST"

    @property
    def address(self) -> str:
        """The address of this request, with its query."""
        query = self.request.scope["query_string"].decode()
        return address_of(self.path) + (f"?{query}" if query else "")

    @property
    def csrf_token(self) -> str:
        """The value for forms. If the browser has no valid CSRF cookie, reading this sets one."""
        token = csrf.token_for(self.cookies.get_text(csrf.COOKIE))
        if token != self.cookies.get_text(csrf.COOKIE):
            self.cookies.set_text(csrf.COOKIE, token)
        return token

    def url(self, path: str, /, **query: str | int | None) -> str:
        """Return the address of a page in this namespace; `view` selects another view."""
        return address_of(path, self.namespace, **query)

    def members_url(self, path: str) -> str:
        """Return the address of the grants at a path of this page's mount; empty if the token may not list them."""
        may_list = any(entry.path == navigation.POLICIES for entry in self.sidebar.get("Access", ()))
        return self.url(path, view="members") if may_list and self.mount.kind != "cubbyhole" else ""

    def mount_trail(self) -> list[tuple[str, str]]:
        """Return the first breadcrumbs of a page below a mount: the list of mounts, and the mount."""
        mount = self.subject or self.mount
        if not mount.is_auth:
            return [("Secrets engines", self.url("")), (mount.path, self.url(mount.path))]
        may_list = any(entry.path == "sys/auth" for entry in self.sidebar.get("Access", ()))
        return [("Auth methods", self.url("sys/auth") if may_list else ""), (mount.path, self.url(mount.path))]

    def render(self, template: str, /, *, status: int = 200, **values: Any) -> Response:
        """Return a page; its template gets these values, and this context as `ctx`."""
        notice = None
        if not self.is_background:
            notice = self.cookies.get("notice", Notice)
            self.cookies.delete("notice")
        view = self.query.get("view", "")
        common = {
            "ctx": self,
            "notice": notice,
            "current_entry": navigation.current(self.sidebar, self.path),
            "current_tab": next((tab.label for tab in self.tabs if tab.is_at(self.path, view)), ""),
        }
        return rendering.Page(template, common | values, status)

    def redirect(self, address: str, notice: str = "", warnings: Iterable[str] = ()) -> Response:
        """Send the browser to another address, where it shows the result of an action."""
        if notice:
            texts = list(warnings)
            if len(texts) == 1 and len(texts[0]) > NOTICE_CHARACTERS_MAX:  # Its sentences may fit one by one.
                texts = texts[0].split(". ", NOTICE_WARNINGS_MAX - 1)
            shown = [_shortened(each) for each in texts][:NOTICE_WARNINGS_MAX]
            self.cookies.set("notice", Notice(_shortened(notice), shown), NOTICE_SECONDS_MAX)
        # A script's `fetch` would follow a redirect itself, and that hidden request would use up the notice. So the script
        # gets only the address.
        if self.request.headers.get("x-requested-with") == "fetch":
            return Response(status_code=204, headers={"x-location": address})
        return RedirectResponse(address, 303)


def _cookie_keys(listener: ListenerContext) -> CookieKeys | None:
    if listener.update_rules is not None:  # Only a worker has this callback, which fetches the newest rules and keys.
        listener.update_rules()
    return listener.rules.cookie_keys


def _shortened(text: str) -> str:
    return text if len(text) <= NOTICE_CHARACTERS_MAX else text[: NOTICE_CHARACTERS_MAX - 1] + "…"
