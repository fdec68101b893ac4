"""The LDAP messages of a login, as bytes. The library ldap3 encodes and decodes them; nothing here touches a socket.

A *bind* authenticates a connection with a name and a password. The responses to a *search* are one message for each entry
that it finds, perhaps *references* to other servers, and then a result. The result of a paged search has a *cookie*, which
the request for the next page repeats.

Source: RFC 4511, section 4; RFC 2696 (paged results).
"""

from enum import IntEnum
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from conclave.sdk import InvalidRequest
from conclave.sdk.connectors.ldap_client import Entry, library

_LDAP_VERSION: Final = 3
_START_TLS: Final = "1.3.6.1.4.1.1466.20037"
_PAGED_RESULTS: Final = b"1.2.840.113556.1.4.319"
_DEREFERENCE: Final = {"never": "NEVER", "searching": "SEARCH", "finding": "FINDING_BASE", "always": "ALWAYS"}
"""ldap3's name for each setting of when a search follows aliases."""
_VALUE: Final = 3
"""ldap3 decodes each ASN.1 element into a tuple, which has the element's value at this position."""


class Search(NamedTuple):
    """A search for one attribute, below the base or in the base itself; `page_size` 0 means no paging."""

    base: str
    filter: str
    attribute: str
    dereference: str = "never"
    page_size: int = 0
    is_base: bool = False


class Kind(IntEnum):
    """The expected kinds of responses, by their tags."""

    BIND = 1
    ENTRY = 4
    SEARCH = 5
    REFERENCE = 19
    EXTENDED = 24


class Message(Struct, frozen=True):
    """A response: an entry, a reference, or the result of a request with the cookie for its next page."""

    id: int
    kind: Kind
    entry: Entry | None = None
    code: int = 0
    text: str = ""
    cookie: bytes = b""


class Codec:
    """Converts messages. Creating the first one imports the library, which must not happen on the event loop.

    Attributes:
        own_bind: a cached `bind` for the method's own account, never for a user's password.
        unbind: returns the last request of a connection.

    Raises:
        InvalidRequest: the library is not installed.
    """

    def __init__(self) -> None:
        self._ldap3 = library()
        self._types = self._ldap3.protocol.rfc4511
        self._ber = self._ldap3.utils.asn1
        # Half of the messages of a login are the same each time, and encoding is its largest cost.
        self.own_bind = lru_cache(maxsize=8)(self.bind)
        self.unbind = lru_cache(maxsize=8)(self._unbind)

    def bind(self, message_id: int, user: str, password: str) -> bytes:
        """Return a simple bind; an anonymous one without a user."""
        bind_operation = self._ldap3.operation.bind.bind_operation
        if user:
            request = bind_operation(_LDAP_VERSION, "SIMPLE", user, password.encode())
        else:
            request = bind_operation(_LDAP_VERSION, "ANONYMOUS", user, None)
        return self._encoded(message_id, "bindRequest", request)

    def start_tls(self, message_id: int) -> bytes:
        """Return a request to start TLS."""
        return self._encoded(message_id, "extendedReq", self._ldap3.operation.extended.extended_operation(_START_TLS))

    def _unbind(self, message_id: int) -> bytes:
        return self._encoded(message_id, "unbindRequest", self._ldap3.operation.unbind.unbind_operation())

    def search(self, message_id: int, search: Search, cookie: bytes = b"") -> bytes:
        """Return a search request.

        Raises:
            InvalidRequest: the filter is malformed.
        """
        try:
            request = self._ldap3.operation.search.search_operation(
                search.base,
                search.filter,
                "BASE" if search.is_base else "SUBTREE",
                _DEREFERENCE[search.dereference],
                [search.attribute],
                size_limit=0,
                time_limit=0,
                types_only=False,
                auto_escape=False,
                auto_encode=False,
            )
            paging = self._ldap3.protocol.rfc2696.paged_search_control
            controls = [paging(size=search.page_size, cookie=cookie)] if search.page_size else []
            return self._encoded(message_id, "searchRequest", request, *controls)
        except Exception:  # noqa: BLE001  # The library's parser raises many kinds of errors.
            raise InvalidRequest("an LDAP filter in parentheses is expected") from None

    def decode(self, content: bytes) -> Message:
        """Return the message in some bytes.

        Raises:
            ValueError: it is malformed, or of an unexpected kind.
        """
        try:
            decoded = self._ber.decode_message_fast(content)
            fields = {"id": decoded["messageID"], "kind": decoded["protocolOp"]}
            parts = _values(decoded["payload"])
            if fields["kind"] == Kind.ENTRY:
                fields["entry"] = _entry(parts)
            elif fields["kind"] != Kind.REFERENCE:  # It is a result. The content of a reference is not used.
                code, _matched_dn, diagnostic, *_ = parts
                title = self._ldap3.core.results.RESULT_CODES.get(code, "unknown")
                fields["text"] = f"LDAP Result Code {code} ({title}): {diagnostic.decode(errors='replace')}"
                fields |= {"code": code, "cookie": self._cookie(decoded["controls"] or ())}
            return msgspec.convert(fields, Message)  # This checks the kind, and the type of each value from the server.
        except AttributeError, LookupError, RecursionError, TypeError, ValueError, msgspec.ValidationError:
            raise ValueError("its response is not a valid LDAP message") from None

    def _cookie(self, controls: Any) -> Any:
        """Return the cookie for the next page from the controls of a result; empty if there is none."""
        # A control extends a message. It consists of its id, perhaps a criticality, and its value.
        for oid, *_, value in map(_values, _values(controls)):
            if oid == _PAGED_RESULTS:
                (sequence,) = _values(self._ber.decode_sequence(value, 0, len(value)))
                _size, cookie, *_rest = _values(sequence)
                return cookie
        return b""

    def _encoded(self, message_id: int, name: str, request: Any, *controls: Any) -> bytes:
        message = self._types.LDAPMessage()
        message["messageID"] = message_id
        message["protocolOp"] = self._types.ProtocolOp().setComponentByName(name, request)
        if controls:
            message["controls"] = self._ldap3.protocol.convert.build_controls_list(controls)
        return bytes(self._ber.encode(message))


def _entry(parts: list[Any]) -> tuple[Any, dict[Any, Any]]:
    """Return the fields of an `Entry`: the DN, and the values of each attribute."""
    dn, attributes, *_ = parts
    pairs = map(_values, _values(attributes))
    return dn.decode(), {name.decode(): _values(values) for name, values in pairs}


def _values(elements: Any) -> list[Any]:
    """Return the contents of decoded elements. The content of a sequence or set is again a list of elements."""
    return [element[_VALUE] for element in elements]
