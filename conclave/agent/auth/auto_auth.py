"""Keeps a valid token: logs in, renews, and logs in again before the token expires or after it was revoked.

Two flags lead to a login. `_needs_login` is set if there is no token yet, if the token must be replaced, or if a new
credential calls for a new token. `_is_doubted` is set if a request with the token was denied. The token may merely lack a
permission, so the agent then logs in only if the server confirms that the token is invalid. Both flags wait for
`_paused_until`, so a stream of denied requests causes at most one check per `min_backoff`. A new credential ends the pause.
"""

import json
import logging
import time
from collections.abc import Callable
from typing import Final, override

from conclave.agent import config
from conclave.agent.auth.logins import Login
from conclave.agent.errors import AgentError, is_denial, is_final
from conclave.agent.leases import Lease, lease_of, renewed
from conclave.agent.metrics import Metrics
from conclave.agent.threads import NEVER, Worker
from conclave.agent.upstream import Document, Upstream
from conclave.client.errors import CommandError
from conclave.formats.backoff import backoff_seconds

log = logging.getLogger(__name__)

URGENT_PAUSE_SECONDS_MAX: Final = 1.0
_URGENT_FAILURES_PER_WARNING: Final = 60
"""At the longest urgent pause, that is about one warning a minute."""


class AutoAuth(Worker):
    """The owner of the agent's token.

    Args:
        is_urgent: for the Kubernetes plugins. The configured backoff applies only if the server has rejected the login.
            After other failures, such as an outage, the pause is at most `URGENT_PAUSE_SECONDS_MAX`.

    Attributes:
        failure: why the last login failed; None if it succeeded.
        token: "" before the first login; the wrapping information as JSON if the method has `wrap_ttl`.
        followers: called after each change of the token.
    """

    def __init__(
        self, settings: config.AutoAuth, upstream: Upstream, metrics: Metrics, *, is_urgent: bool = False
    ) -> None:
        super().__init__()
        self.failure: CommandError | None = None
        self.token = ""
        self.accessor = ""
        self.lease: Lease | None = None
        self.followers: list[Callable[[], object]] = []
        self._settings = settings
        self._is_urgent = is_urgent
        self._upstream = upstream
        self._metrics = metrics
        self._login = Login(settings.method, upstream, polls_cloud=settings.enable_reauth_on_new_credentials)
        self._needs_login = True
        self._is_doubted = False  # a request with the token was denied, so the token may be revoked
        self._failures = 0
        self._paused_until = 0.0
        # When to look for a new credential, such as a replaced JWT file. `NEVER` if the auth method does not watch it.
        self._credential_check_at = NEVER if self._login.period_seconds == NEVER else 0.0

    def report_denied(self, token: str) -> None:
        """Report that a request with this token was denied; from any thread."""
        if token == self.token and not self._is_doubted:
            self._is_doubted = True
            self.wake()

    def resume(self, token: str, accessor: str, lease: Lease | None) -> None:
        """Continue with the token of an earlier agent if it is still valid. Call this before the thread starts."""
        if (lease is None or lease.ends_at > time.time()) and not self._is_revoked(token):
            self._adopt(token, accessor, lease)

    @override
    def step(self) -> float:
        now = time.time()
        if now >= self._credential_check_at:
            self._credential_check_at = now + self._login.period_seconds
            if self._login.has_new_credential():
                self._paused_until = 0.0
                if self._settings.enable_reauth_on_new_credentials:
                    self._needs_login = True
        if self.lease and now >= self.lease.due_at:
            self.lease = self._renewed(self.lease)
            if self.lease is None:
                self._needs_login = True
        if now >= self._paused_until and (self._is_doubted or self._needs_login):
            self._is_doubted = False
            self._paused_until = now + self._settings.method.min_backoff_seconds
            if self._needs_login or self._is_revoked(self.token):
                self._log_in()
        retry_at = self._paused_until if self._is_doubted or self._needs_login else NEVER
        renew_at = self.lease.due_at if self.lease else NEVER
        return min(retry_at, self._credential_check_at, renew_at)

    def _renewed(self, lease: Lease) -> Lease | None:
        """Return the lease after an attempt to renew it; None if a login must replace the token."""
        longer = renewed(lease, self._upstream)
        if longer is not None and longer.ends_at != lease.ends_at:  # A failed renewal keeps the end.
            log.info("renewed auth token")
        return longer

    def _is_revoked(self, token: str) -> bool:
        """Tell a revoked token from one that lacks a permission. Older servers deny both with the same message.

        A valid token without the default policy may be denied lookup-self, too. So after such a denial the second path
        decides, which needs no policy at all. If the server is unavailable, the token counts as valid.
        """
        for path in ("auth/token/lookup-self", "sys/internal/ui/mounts"):
            try:
                self._upstream.call("GET", path, token)
            except CommandError as error:
                if is_denial(error):
                    if "invalid token" in str(error):  # The server has confirmed it, so no further path is needed.
                        break
                    continue
            return False  # The call has succeeded, or has failed for another reason than the token.
        log.warning("the token is no longer valid")
        return True

    def _log_in(self) -> None:
        method = self._settings.method
        now = time.time()
        try:
            response = self._login.perform()
            auth = response.get("auth") or {}
            token = wrapping_text(response) if method.wrap_seconds else auth.get("client_token")
            if not token:
                raise AgentError("the response has no token; the login may need a second factor")
        except CommandError as error:
            self._back_off(error)
            return
        log.info("authentication successful", extra={"method": method.type})
        self._metrics.count("auth.success")
        self._adopt(token, auth.get("accessor") or "", lease_of(response, token, now))
        # Vault's agent renews a new token at once, and scripts wait for the log line of that renewal. If it fails, the first
        # lease stays, so that no further login follows. A token with a use limit is not renewed, which would cost a use.
        if self.lease and self.lease.is_renewable and not auth.get("num_uses"):
            self.lease = self._renewed(self.lease) or self.lease

    def _back_off(self, error: CommandError) -> None:
        method = self._settings.method
        self._metrics.count("auth.failure")
        self._metrics.is_authenticated = False
        if method.exit_on_err:
            raise AgentError(f"login failed: {error}") from error
        # An error is final if the server has rejected the login itself, as opposed to being unavailable or busy.
        is_hurried = self._is_urgent and not is_final(error)
        if self._is_urgent and self.failure and is_final(self.failure) != is_final(error):
            self._failures = 0  # the attempts during an outage must not lengthen the pause after a rejection
        self._failures += 1
        if is_hurried:
            pause = backoff_seconds(self._failures, 0.1, URGENT_PAUSE_SECONDS_MAX)
        else:
            pause = backoff_seconds(self._failures, method.min_backoff_seconds, method.max_backoff_seconds)
        is_warning_due = self._failures == 1 or self._failures % _URGENT_FAILURES_PER_WARNING == 0
        if not is_hurried or is_warning_due:
            log.warning("login failed", extra={"reason": str(error), "retry_in": f"{pause:.1f}s"})
        self._needs_login = True
        self._paused_until = time.time() + pause
        self.failure = error

    def _adopt(self, token: str, accessor: str, lease: Lease | None) -> None:
        self.token = token
        self.accessor = accessor
        self.lease = lease
        self._needs_login = False
        self._failures = 0
        self.failure = None
        self._metrics.is_authenticated = True
        for follower in self.followers:
            follower()


def wrapping_text(response: Document) -> str:
    """Return the wrapping information of a response, as the text for a sink: a file that receives the agent's token.

    Raises:
        AgentError: the response is not wrapped.
    """
    if not response.get("wrap_info"):
        raise AgentError("the server did not wrap its response")
    names = ("token", "accessor", "ttl", "creation_time", "creation_path", "wrapped_accessor")
    return json.dumps({name: response["wrap_info"].get(name, "") for name in names}, separators=(",", ":")) + "\n"
