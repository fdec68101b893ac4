"""Completes the response of a handler within its transaction: the token of a login, the allowed headers, and wrapping.

An auth method creates no token. Its handler returns a `Login`, which this module replaces by a token, or by the demand for a
second factor (`core/login/mfa.py`). *Wrapping* stores a response, and gives the client a token with which to fetch it.
`strangers.py` limits what a client without a token can make the cluster store. `activity.py` counts each month's clients.
"""

from collections.abc import Callable
from http import HTTPStatus

from conclave.core.context.plans import Plan
from conclave.core.context.request_context import Runtime
from conclave.core.login import issue
from conclave.core.login.mfa import SecondFactors, is_enforced
from conclave.core.request import activity, namespace_routing, strangers, wrapping
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.sdk.engine import Auth, Login, MountInfo, Request, Response
from conclave.sdk.names import ROOT_NAME
from conclave.telemetry.metrics import ttl_label


class Completion:
    """Completes the responses of one process.

    Args:
        count_token: gets the labels of each new token, for the metrics.
    """

    def __init__(self, count_token: Callable[..., None], runtime: Runtime) -> None:
        self.second_factors = SecondFactors()
        self._add_to_count = count_token
        self._runtime = runtime

    def complete(self, response: Response, plan: Plan, request: Request, view: StateView) -> Response:
        """Complete a response: create the token of a login, and wrap the response on request."""
        mount = plan.location.mount
        returns_auth = plan.declaration.returns_auth if plan.declaration else ""  # "new" or "renewed", for a token
        if not plan.is_authenticated:
            strangers.check_step(plan, view, response)
        if response.headers:
            _keep_allowed_headers(response, plan)
        login = response.login
        if login is not None:
            self._complete_login(response, login, plan, request, view)
        elif response.auth is not None and mount is not None and returns_auth:
            activity.note_client(view, mount, response.auth)
            if returns_auth == "new":
                self._count_token(response.auth, mount, view)
        with_mount_type(response, plan)
        # A local operation is about the node that receives it. That node asks the leader to wrap the response later.
        if request.wrap_ttl_seconds and not plan.is_local:
            return _wrapped(response, login, plan, request, view)
        return response

    def _complete_login(self, response: Response, login: Login, plan: Plan, request: Request, view: StateView) -> None:
        """Replace the login in a response by its token, or by the demand for a second factor."""
        mount = plan.location.mount
        demand = None
        assert plan.info is not None, "a login comes from an auth method's mount"
        assert mount is not None, "as above"
        # `login.confirm` is the auth method's check that the login is still valid. `challenge` calls it, too.
        if is_enforced(view):  # Some logins need a second factor. The demand is None if this one may have its token.
            demand = self.second_factors.challenge(view, mount, login, request)
        elif login.confirm is not None:
            login.confirm(view.mount_storage(mount.uuid))
        response.auth, warnings = demand or self.issue_token(
            view, mount, plan.info, login, plan.location.path, request.remote_address
        )
        response.login = None
        response.warnings = [*response.warnings, *warnings]

    def issue_token(
        self, view: StateView, mount: Mount, info: MountInfo, login: Login, path: str, remote_address: str
    ) -> tuple[Auth, list[str]]:
        """Create the token of a login that has passed all checks."""
        auth, warnings = issue.complete_login(view, info, mount.token_type, login, path, remote_address)
        self._count_token(auth, mount, view)
        activity.note_client(view, mount, auth)
        # If uses are being recorded for reports, note that of the login's role.
        if self._runtime.uses is not None and login.role and (engine := view.engine_of(mount)) is not None:
            self._runtime.uses.add_login(mount.uuid, engine.reported, login.role, view.wall_ns)
        return auth, warnings

    def _count_token(self, auth: Auth, mount: Mount, view: StateView) -> None:
        lifetime = ttl_label(auth.lease_duration)
        namespace = view.namespace.path.rstrip("/") or ROOT_NAME
        self._add_to_count(mount.type, lifetime, mount.path, namespace, auth.token_type)


def _keep_allowed_headers(response: Response, plan: Plan) -> None:
    """Remove the headers that the mount does not allow its engine to set."""
    if plan.info is None or plan.engine is None or plan.engine.sets_any_header:
        return
    allowed = plan.info.response_headers
    if response.status == HTTPStatus.TOO_MANY_REQUESTS:
        allowed |= {"retry-after"}
    response.headers = {name: text for name, text in response.headers.items() if name.lower() in allowed}


def _wrapped(response: Response, login: Login | None, plan: Plan, request: Request, view: StateView) -> Response:
    """Return a wrapping token in place of a response, if that can be wrapped. `login` is the handler's, if any."""
    if not wrapping.is_wrappable(response):
        return response
    mount = plan.location.mount
    if login is not None and mount is not None and wrapping.is_unfinished_login(response.auth):
        return strangers.wrap_unfinished_login(view, response, request, mount, login)
    strangers.admit_wrapping(response, plan, request, view)
    return Response(wrap_info=wrapping.wrap(view, response, request))


def with_mount_type(response: Response, plan: Plan) -> Response:
    """Give a response the type of its mount.

    As in Vault, the type is left out if the operation needs no token, or if the response has a status of its own.
    """
    if not plan.is_authenticated or response.status or plan.location.mount is None:
        return response
    # An unwrapped response keeps its original type.
    is_unwrapped = plan.location.path in namespace_routing.UNWRAPPING_PATHS
    if not is_unwrapped and (response.data is not None or response.warnings or has_content(response)):
        response.mount_type = plan.location.mount.type
    return response


def has_content(response: Response) -> bool:
    """Tell whether a response has data, a token or a lease."""
    return not (response.data is None and response.auth is None and response.login is None and response.lease is None)
