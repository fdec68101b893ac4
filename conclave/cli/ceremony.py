"""Ceremonies in which several people enter one key share each: `rotate-keys`, `rekey` and `generate-root`.

One person starts a ceremony, and the server gives it a *nonce*, which identifies it. Each holder of a share then runs the
command, which sends the share together with that nonce. The response to the last share has the result, such as new shares.
"""

from http import HTTPStatus
from typing import Any, Final, NamedTuple

from conclave.cli.command import Call, doing
from conclave.cli.reading import line
from conclave.client.errors import Missing, Rejected, ServerError, Unreachable

UNCERTAIN: Final = (
    "This share may have arrived and completed the ceremony. Enter it again now, with -nonce={nonce}: "
    "new key shares are shown again for ten minutes only."
)


_WRONG_PATH_STATUSES: Final = (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED)
"""The responses of a server, or of a policy, that knows only the other path. The request has had no effect."""


class Paths(NamedTuple):
    """The two paths of one step. Vault and OpenBao each have their own, and Conclave has both. `first` is tried first."""

    first: str
    other: str

    def below(self, step: str) -> Paths:
        """Return the paths with one more segment."""
        return Paths(f"{self.first}/{step}", f"{self.other}/{step}")


class Endpoints(NamedTuple):
    """The API paths of a ceremony.

    Attributes:
        state: read it for the progress, write it to start, delete it to cancel.
        update: accepts one share.
    """

    state: Paths
    update: Paths


def fetch_data(call: Call, method: str, paths: Paths, body: dict[str, Any] | None = None) -> dict[str, Any]:
    """Send a request to the path that the server has, and return the data of its response, with or without an envelope."""
    try:
        response = call.client.fetch(method, paths.first, body)
    except Rejected as first:
        if first.status not in _WRONG_PATH_STATUSES:
            raise
        try:
            response = call.client.fetch(method, paths.other, body)
        except Rejected as other:
            # The first error is shown, unless the server knows the other path and rejects it with another status.
            if other.status in (first.status, HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED):
                raise first from None
            raise
    data = response.get("data")
    return data if isinstance(data, dict) else response


def submit_share(call: Call, at: Endpoints, *, failure: str, not_started: str) -> dict[str, Any]:
    """Send the share from the arguments, stdin or the terminal; return the progress of the ceremony.

    A share from an argument or stdin needs -nonce, so that it cannot go to a ceremony that someone else has started.

    Args:
        failure: the start of an error's message, which names the action that has failed.
        not_started: the message if no ceremony is in progress.

    Raises:
        ServerError: no ceremony is in progress, or the server rejected the share.
    """
    nonce = call.flags.text("nonce")
    key = call.argument(0).strip()
    with doing(failure):
        state = _state(call, at)
    # The last share may be sent again to a finished ceremony: the response with the new key shares may have been lost.
    if not state.get("started") and not nonce:
        raise ServerError(not_started)
    if key and not nonce:
        raise ServerError("A share on the command line or stdin needs -nonce, so that it goes to the right ceremony")
    if key == "-":
        key = line(call.stdin)
    if not key:
        nonce = nonce or str(state.get("nonce", ""))
        call.warn(f"Operation nonce: {nonce}")
        key = call.prompt_hidden("Key share (will be hidden): ")
    with doing(failure):
        try:
            return fetch_data(call, "POST", at.update, {"key": key, "nonce": nonce})
        except Rejected as error:
            if error.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                raise _uncertain(error, nonce) from error
            # If the ceremony has finished, the server may refuse to show the new shares again to this token. Its message
            # says how to get them, so `not_started` must not replace it.
            has_finished = "the new shares are in effect" in str(error)
            if error.status == HTTPStatus.BAD_REQUEST and not (state.get("started") or has_finished):
                raise ServerError(not_started) from error
            raise
        except Unreachable as error:
            raise _uncertain(error, nonce) from error


def _state(call: Call, at: Endpoints) -> dict[str, Any]:
    # The result is empty if the server reports with an error that no ceremony is in progress.
    try:
        return fetch_data(call, "GET", at.state)
    except Missing:
        return {}
    except Rejected as error:
        if "no rekey configuration found" not in error.messages:  # Vault's paths say so with the status 400.
            raise
        return {}


def _uncertain(error: ServerError, nonce: str) -> ServerError:
    return ServerError(f"{error}\n\n{UNCERTAIN.format(nonce=nonce)}")
