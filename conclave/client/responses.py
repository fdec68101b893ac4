"""The envelope of a response: parses a server's JSON, and prints it again.

Pure. Only the fields of Vault's envelope are kept, in the order of Vault's command line.
"""

from typing import Any, Final, NamedTuple

from conclave.formats.documents import Fields

_AUTH_FIELDS: Final = {
    "client_token": "",
    "accessor": "",
    "policies": None,
    "token_policies": None,
    "identity_policies": None,
    "metadata": None,
    "orphan": False,
    "entity_id": "",
    "lease_duration": 0,
    "renewable": False,
    "mfa_requirement": None,
}
_WRAP_FIELDS: Final = ("token", "accessor", "ttl", "creation_time", "creation_path", "wrapped_accessor")


class Secret(NamedTuple):
    """One response in Vault's envelope.

    Attributes:
        data: the requested data; None if there is none.
        warnings: messages of the server.
        auth: a new token; wrap_info: the wrapping token, if the response was wrapped.
    """

    request_id: str = ""
    lease_id: str = ""
    lease_duration: int = 0
    renewable: bool = False
    data: Any = None
    warnings: list[str] | None = None
    auth: dict[str, Any] | None = None
    wrap_info: dict[str, Any] | None = None
    mount_type: str = ""

    def document(self) -> Fields:
        """Return the object for `-format=json`."""
        shown = Fields(
            request_id=self.request_id,
            lease_id=self.lease_id,
            lease_duration=self.lease_duration,
            renewable=self.renewable,
            data=self.data,
            warnings=self.warnings,
        )
        if self.auth is not None:
            shown["auth"] = Fields({name: self.auth.get(name, default) for name, default in _AUTH_FIELDS.items()})
        if self.wrap_info is not None:
            shown["wrap_info"] = Fields({name: self.wrap_info.get(name, "") for name in _WRAP_FIELDS})
        if self.mount_type:
            shown["mount_type"] = self.mount_type
        return shown


def secret_of(response: dict[str, Any]) -> Secret:
    """Parse the envelope; missing fields have neutral values. A response without an envelope consists of data only."""
    if "request_id" not in response and not any(name in response for name in ("data", "auth", "wrap_info", "warnings")):
        return Secret(data=response or None)
    return Secret(
        request_id=response.get("request_id") or "",
        lease_id=response.get("lease_id") or "",
        lease_duration=response.get("lease_duration") or 0,
        renewable=bool(response.get("renewable")),
        data=response.get("data"),
        warnings=response.get("warnings"),
        auth=response.get("auth"),
        wrap_info=response.get("wrap_info"),
        mount_type=response.get("mount_type") or "",
    )
