"""Logs in with each auth method.

Credentials from files are kept in memory once their file is gone. A cloud is asked for new ones at each login.
"""

import logging
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from conclave.agent import config, files
from conclave.agent.errors import AgentError
from conclave.agent.leases import look_up
from conclave.agent.threads import NEVER
from conclave.agent.upstream import Document, Upstream
from conclave.client.cloud_logins import CloudLogin, login_body
from conclave.client.errors import CommandError

log = logging.getLogger(__name__)


class Credential:
    """A value that is delivered in a file.

    Args:
        is_removed: delete the file after reading it.
        follows_links: delete the target of a link, not the link.
        unwrap: turns the file's content into the value. It is not called again for the same content, because a wrapping
            token works only once.
    """

    def __init__(
        self, path: str, *, is_removed: bool = False, follows_links: bool = False, unwrap: Callable[[str], str] = str
    ) -> None:
        self._path = path
        self._is_removed = is_removed
        self._follows_links = follows_links
        self._unwrap = unwrap
        self._content = ""
        self._value = ""

    def read(self) -> str:
        """Return the newest value.

        Raises:
            CommandError: none was delivered yet, or the new one cannot be unwrapped.
        """
        try:
            content = files.read_value(self._path)
        except CommandError:
            if not self._value:
                raise
            return self._value
        if content != self._content:
            self._value = self._unwrap(content)
            self._content = content
        if self._is_removed:
            self._remove()
        return self._value

    def has_changed(self) -> bool:
        """Read the file, and tell whether it has a new value."""
        before = self._value
        with suppress(CommandError):  # the next login reports it
            self.read()
        return self._value != before

    def _remove(self) -> None:
        try:
            (Path(self._path).resolve() if self._follows_links else Path(self._path)).unlink(missing_ok=True)
        except OSError as error:
            self._is_removed = False  # a read-only volume: one warning is enough
            log.warning("cannot remove the file after reading", extra={"path": self._path, "reason": error.strerror})


class Login:
    """The configured way to get a token.

    Args:
        polls_cloud: whether to look for new credentials of a cloud between logins.

    Attributes:
        credential: the file with the secret id, JWT, password, token or certificate. A cloud's login lacks this attribute.
        period_seconds: how often the caller should call `has_new_credential`; `NEVER` if it should not.
    """

    def __init__(self, method: config.Method, upstream: Upstream, *, polls_cloud: bool = False) -> None:
        self._credential_id = ""  # identifies a cloud's credentials as of the last `has_new_credential`
        self._method = method
        self._upstream = upstream
        self.period_seconds = NEVER
        match given := method.config:
            case config.AppRole():
                self._role_id = Credential(given.role_id_file_path)
                self.credential = Credential(
                    given.secret_id_file_path,
                    is_removed=given.remove_secret_id_file_after_reading,
                    unwrap=lambda content: self._secret_id(content, given.secret_id_response_wrapping_path),
                )
            case (
                config.Jwt(path=path, remove_jwt_after_reading=removes, remove_jwt_follows_symlinks=follows)
                | config.Password(
                    password_file_path=path,
                    remove_password_after_reading=removes,
                    remove_password_follows_symlinks=follows,
                )
            ):
                self.credential = Credential(path, is_removed=removes, follows_links=follows)
                # A file that must be removed should stay on the disk only briefly.
                default_seconds = 0.5 if removes else 60.0
                self.period_seconds = given.period_seconds or default_seconds
            case config.Kubernetes(token_path=path) | config.TokenFile(token_file_path=path):
                self.credential = Credential(path)
            case config.Cert():
                self.credential = Credential(upstream.settings.client_cert)
                self.period_seconds = given.period_seconds if given.reload else NEVER
            case CloudLogin() if polls_cloud:
                self.period_seconds = given.poll_seconds()

    def has_new_credential(self) -> bool:
        """Look for the credential, and tell whether it has changed."""
        if not isinstance(self._method.config, CloudLogin):
            return self.credential.has_changed()
        before = self._credential_id
        with suppress(CommandError, ImportError):  # the next login reports it
            self._credential_id = self._method.config.credential_id(os.environ)
        return self._credential_id != before

    def perform(self) -> Document:
        """Log in, and return the server's response.

        Raises:
            CommandError: a credential is missing, or the login failed.
        """
        method = self._method
        path = (method.mount_path.strip("/") or f"auth/{method.type}") + "/login"
        match given := method.config:
            case config.AppRole():
                body = {"role_id": self._role_id.read()}
                if given.secret_id_file_path:
                    body["secret_id"] = self.credential.read()
            case config.Jwt() | config.Kubernetes():
                body = {"role": given.role, "jwt": self.credential.read()}
            case config.Password():
                path += "/" + quote(given.username, safe="@")
                body = {"password": self.credential.read()}
            case config.Cert():  # The credential is sent in the TLS handshake, so the connections need the newest files.
                self._upstream.trust.reload()
                body = {"name": given.name} if given.name else {}
            case CloudLogin():
                try:
                    body = login_body(given, os.environ)
                except CommandError as error:
                    raise AgentError(str(error)) from error
            case _:  # `config.TokenFile`: the file already has a token, so there is no login.
                return look_up(self._upstream, self.credential.read())
        return self._upstream.call("PUT", path, body=body, wrap_seconds=method.wrap_seconds)

    def _secret_id(self, content: str, wrapping_path: str) -> str:
        # With a `wrapping_path`, the file has a wrapping token instead of the secret id. The token must have been created
        # by a request to that path.
        if not wrapping_path:
            return content
        lookup = self._upstream.call("PUT", "sys/wrapping/lookup", token=content, body={"token": content})
        found = lookup.get("data") or {}
        if found.get("creation_path") != wrapping_path:
            raise AgentError(f"the secret id was wrapped at {found.get('creation_path')}, not at {wrapping_path}")
        data = self._upstream.call("PUT", "sys/wrapping/unwrap", token=content, body={}).get("data") or {}
        if not data.get("secret_id"):
            raise AgentError("the wrapped response has no secret_id")
        return str(data["secret_id"])
