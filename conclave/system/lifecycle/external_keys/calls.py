"""The calls to the *holder* of an external key: the HSM, or the other server's transit engine, that keeps the key. Pure.

A node reaches an HSM through a PKCS#11 library, which runs in a child process (`hsm_process.py`). The node sends that process
`Login` and `Call` messages, and gets a `Result` for each. This module imports little, because the child process imports it.

The terms of PKCS#11 apply: a *token* is the device with the keys, a *slot* is the place of a token, and a *mechanism* is an
algorithm.
"""

from typing import Annotated, Final, Literal, Protocol

from msgspec import Meta, Struct, msgpack

CALL_SECONDS_MAX: Final = 8.0
"""The limit of a call, including its wait."""
LOGIN_SECONDS_MAX: Final = 30
"""The limit for loading a library and logging in. A login goes on even if the call that started it has given up."""
LENGTH_BYTES: Final = 4
"""The size of the length before each message; see `framed`."""
type Fault = Literal["", "call", "key", "pin", "session", "unclear"]
"""Why a call to a PKCS#11 library has failed; "" for a success.

* "call": the input does not fit the key.
* "key": the key is missing or ambiguous. Or its use needs the PIN again, and another wrong attempt could lock the PIN.
* "pin": the token has rejected the PIN.
* "session": there is no working session.
* "unclear": the library's error can mean a broken device as well as bad input.
"""
_MECHANISMS: Final = {
    "AES_GCM": 0x1087,
    "ECDSA": 0x1041,
    "EDDSA": 0x1057,
    "ML_DSA": 0x1D,
    "RSA_PKCS": 0x1,
    "RSA_PKCS_OAEP": 0x9,
    "RSA_OAEP": 0x9,
    "RSA_PKCS_PSS": 0xD,
    "RSA_PSS": 0xD,
}


class KeySettings(Struct, frozen=True, omit_defaults=True):
    """Names a key in its holder. Stored."""

    name: Annotated[str | None, Meta(description="transit: the name of the key; required.")] = None
    version: Annotated[int | None, Meta(description="transit: the key's version; required.")] = None
    disable_prehashing: Annotated[bool | None, Meta(description="transit: send messages instead of digests.")] = None
    label: Annotated[str | None, Meta(description="pkcs11: the label of the key.")] = None
    id: Annotated[str | None, Meta(description="pkcs11: the id of the key, in hex; required without `label`.")] = None
    mechanism: Annotated[str | None, Meta(description="pkcs11: the only mechanism to use, such as CKM_ECDSA.")] = None
    rsa_oaep_hash: Annotated[
        str | None, Meta(description="pkcs11: sha1, sha224, sha256, sha384 or sha512; `sha256` by default.")
    ] = None

    @property
    def id_bytes(self) -> bytes:
        """The id; raises `ValueError`."""
        return bytes.fromhex((self.id or "").removeprefix("0x"))

    @property
    def mechanism_number(self) -> int | None:
        """The number in PKCS #11 of `mechanism`, which is a name or a number; None if it is not set, or not supported."""
        text = (self.mechanism or "").upper().replace("-", "_").removeprefix("CKM_")
        try:
            number = _MECHANISMS.get(text) or int(text, 0)
        except ValueError:
            return None
        return number if number in _MECHANISMS.values() else None


class Call(Struct, frozen=True):
    """One operation. "check" tests the credentials; "public_key" returns PEM, DER, a raw key, or nothing if there is none."""

    action: Literal["check", "public_key", "sign", "encrypt", "decrypt"]
    key: KeySettings = KeySettings()
    data: bytes = b""
    associated_data: bytes = b""
    # The remaining fields are for "sign".
    hash_name: str = ""  # as in `cryptography`: "sha256", "sha3-256"
    is_prehashed: bool = False  # The holder must not hash `data`.
    pss_salt_bytes: int | None = None  # With a number, an RSA key signs with PSS; with None, with PKCS #1 v1.5.


class Holder(Protocol):
    """The client of one configuration. It connects at its first call."""

    async def call(self, call: Call) -> bytes:
        """Return the result. Raises `InvalidRequest` for a fault of the call, and `Unavailable` for one of the holder."""

    def keep_credentials(self) -> None:
        """Keep the credentials valid until it is closed, if they need that."""

    async def aclose(self) -> None:
        """Close it; calls in progress fail."""


class Login(Struct, frozen=True):
    """Sent twice to a library's new process: first to find the token, and then to log in."""

    path: str  # of the library
    pin: str  # If it is empty, the session has no login.
    # The next three select the token. None or an empty string fits any token.
    slot: int | None
    label: str
    serial: str
    encrypts_in_token: bool  # If not, the process encrypts for an RSA key itself, with the public key.
    # Some token has rejected this PIN, perhaps the same token under another name. The process then does not try the PIN if
    # its token has already counted a wrong attempt.
    is_pin_suspect: bool = False


class Result(Struct, frozen=True):
    """A response of the library's process. The fault "session" needs a new process, and the fault "unclear" may need one."""

    # The output of a `Call`. After the first `Login`, it identifies the token. After a failed login, it can have the
    # library's message, which is only for the log.
    data: bytes = b""
    fault: Fault = ""
    reason: str = ""


def framed(message: Struct) -> bytes:
    """Return a message behind its length."""
    encoded = msgpack.encode(message)
    return len(encoded).to_bytes(LENGTH_BYTES) + encoded
