"""The process that loads a PKCS#11 library. Its standard input is a socket: `Login` twice, then calls. Each gets a `Result`.

It looks a key up for each call, because an old handle can name another key. Source: PKCS #11 version 3.2.
"""

import contextlib
import signal
import socket
import sys
from typing import Any, Final

import pkcs11
from asn1crypto.algos import DigestInfo
from asn1crypto.core import Null
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from msgspec import msgpack
from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass, TokenFlag
from pkcs11.util.ec import encode_ec_public_key, encode_ecdsa_signature
from pkcs11.util.rsa import encode_rsa_public_key

from conclave.system.external_keys.calls import (
    LENGTH_BYTES,
    LOGIN_SECONDS_MAX,
    Call,
    KeySettings,
    Login,
    Result,
    framed,
)
from conclave.system.pkcs11_tokens import GCM, HASHES, decrypted, encrypted, found_token

_SIGNING: Final = {
    KeyType.EC: Mechanism.ECDSA,
    KeyType.EC_EDWARDS: Mechanism.EDDSA,
    KeyType.ML_DSA: Mechanism.ML_DSA,
    KeyType.RSA: Mechanism.RSA_PKCS,
}
_OF_DEVICE: Final = (pkcs11.DeviceError, pkcs11.DeviceMemory, pkcs11.DeviceRemoved, pkcs11.UserNotLoggedIn)
_OF_CONNECTION: Final = (pkcs11.TokenNotPresent, pkcs11.SessionClosed, pkcs11.SessionHandleInvalid, pkcs11.SessionCount)
_MAY_LOCK: Final = "the PIN is locked, or another attempt could lock it; check it, and log in with the vendor's tool"
_ED25519_BYTES: Final = 32
_CIPHERTEXT_BYTES_MIN: Final = 28
"""A nonce and a tag."""


class _Unfit(Exception):
    """The key cannot do what the call asks."""


def main() -> None:
    """Serve the node until it closes the socket."""
    with (
        socket.socket(fileno=0) as node,
        contextlib.suppress(EOFError, OSError, pkcs11.PKCS11Error),
        contextlib.ExitStack() as stack,
    ):
        login = msgpack.decode(_receive(), type=Login)
        try:
            token = stack.enter_context(found_token(login.path, login.slot, login.label, login.serial))
            # The node sends the login again when no other process logs in to this token. Its flags may be new by then.
            node.sendall(framed(Result(token.serial + token.label.encode())))
            login = msgpack.decode(_receive(), type=Login)
            session = _log_in(token.slot.get_token(), login)
        except RuntimeError as error:  # the base of the library's errors
            session = Result(fault="session", reason=f"cannot log in: {_cause(error)}")
        if isinstance(session, Result):
            node.sendall(framed(session))
            return
        stack.enter_context(session)
        node.sendall(framed(Result()))
        while True:
            node.sendall(framed(_result(session, login, msgpack.decode(_receive(), type=Call))))


def _log_in(token: Any, login: Login) -> Any:
    """Return a session, or a `Result` with the fault. The last attempt is left to the seal, which may share the PIN."""
    if not login.pin:
        return token.open()
    has_failures = TokenFlag.USER_PIN_COUNT_LOW in token.flags
    if token.flags & (TokenFlag.USER_PIN_FINAL_TRY | TokenFlag.USER_PIN_LOCKED) or (
        has_failures and login.is_pin_suspect
    ):
        return Result(fault="session", reason=_MAY_LOCK)
    token.open().close()  # A token that fails without the PIN has not rejected it.
    try:
        return token.open(user_pin=login.pin)
    except pkcs11.PKCS11Error as error:
        if isinstance(error, _OF_CONNECTION) or (isinstance(error, _OF_DEVICE) and not has_failures):
            raise
        return Result(fault="pin")


def _receive() -> bytes:
    """Wait for a message. The alarm ends a process that hangs after its node has died."""
    signal.alarm(0)
    length = int.from_bytes(sys.stdin.buffer.read(LENGTH_BYTES))
    message = sys.stdin.buffer.read(length)
    signal.alarm(2 * LOGIN_SECONDS_MAX)
    if not message or len(message) < length:
        raise EOFError
    return message


def _result(session: Any, login: Login, call: Call) -> Result:
    try:
        return Result(b"" if call.action == "check" else _perform(session, login, call))
    except _Unfit as error:
        return Result(fault="call", reason=str(error))
    except (ValueError, OverflowError):
        return Result(fault="call", reason="the input does not fit the key, or the key's type is not supported")
    except pkcs11.PKCS11Error as error:
        # Libraries report bad input with general errors, too. That must not cost the session.
        is_general = isinstance(error, pkcs11.GeneralError | pkcs11.FunctionFailed) or type(error) is pkcs11.PKCS11Error
        has_valid_input = call.action == "public_key" or (
            call.hash_name and (call.pss_salt_bytes or 0) <= len(call.data)
        )
        if isinstance(error, _OF_DEVICE) or (is_general and has_valid_input) or not _is_logged_in(session):
            return Result(fault="session", reason=_cause(error))
        is_missing = isinstance(error, pkcs11.NoSuchKey | pkcs11.MultipleObjectsReturned)
        has_failed = call.action != "decrypt" and is_general
        return Result(fault="key" if is_missing or has_failed else "call", reason=_cause(error))


def _is_logged_in(session: Any) -> bool:
    try:
        session.generate_random(8)
        return bool(list(session.get_objects({Attribute.PRIVATE: True})))
    except pkcs11.PKCS11Error:
        return False


def _cause(error: Exception) -> str:
    """Name an error without its message, which may have a path of the node."""
    known: dict[type, str] = {
        pkcs11.NoSuchToken: "the token is not present",
        pkcs11.NoSuchKey: "the token has no such key; a key pair needs both halves",
        pkcs11.MultipleObjectsReturned: "the token has several such keys; set both label and id",
        pkcs11.PKCS11Error: "the library cannot be loaded, or reports an error of its vendor",
    }
    return known.get(type(error), f"the token reports {type(error).__name__}")


def _perform(session: Any, login: Login, call: Call) -> bytes:
    try:
        key = _find(session, call.key, ObjectClass.PRIVATE_KEY)
    except pkcs11.NoSuchKey:
        key = _find(session, call.key, ObjectClass.SECRET_KEY)
    if call.action == "sign":
        return _sign(key, call)
    is_aes = key.key_type == KeyType.AES
    if call.action == "public_key":
        return b"" if is_aes else _encoded(_find(session, call.key, ObjectClass.PUBLIC_KEY))
    mechanism = {KeyType.AES: Mechanism.AES_GCM, KeyType.RSA: Mechanism.RSA_PKCS_OAEP}.get(key.key_type)
    _check_use(key, call, mechanism, call.action if is_aes else "decrypt")
    method = GCM if is_aes else (call.key.rsa_oaep_hash or "sha256").lower()
    if call.associated_data and not is_aes:
        raise _Unfit("an RSA key takes no associated data")
    if call.action == "decrypt":
        if len(call.data) < _CIPHERTEXT_BYTES_MIN:
            raise _Unfit("the ciphertext is too short")
        return decrypted(key, method, call.data, call.associated_data)
    key = key if is_aes else _find(session, call.key, ObjectClass.PUBLIC_KEY)
    if is_aes or login.encrypts_in_token:
        _check_use(key, call, mechanism, "encrypt")
        return encrypted(key, method, call.data, call.associated_data)
    numbers = rsa.RSAPublicNumbers(
        int.from_bytes(key[Attribute.PUBLIC_EXPONENT]), int.from_bytes(key[Attribute.MODULUS])
    )
    algorithm = getattr(hashes, method.upper())()
    return numbers.public_key().encrypt(call.data, padding.OAEP(padding.MGF1(algorithm), algorithm, None))


def _find(session: Any, key: KeySettings, kind: ObjectClass) -> Any:
    return session.get_key(kind, label=key.label or None, id=key.id_bytes or None)


def _check_use(key: Any, call: Call, mechanism: Mechanism | None, ability: str) -> None:
    if mechanism is None or not hasattr(key, ability):
        raise _Unfit(f"the key cannot {ability}")
    if call.key.mechanism_number not in (None, mechanism):
        raise _Unfit(f"this needs CKM_{mechanism.name}, but the key's mechanism is {call.key.mechanism}")


def _encoded(key: Any) -> bytes:
    match key.key_type:
        case KeyType.EC:
            return encode_ec_public_key(key)
        case KeyType.RSA:
            return encode_rsa_public_key(key)
        case KeyType.EC_EDWARDS:  # Some tokens wrap the point in an octet string.
            point = bytes(key[Attribute.EC_POINT])
            return point if len(point) == _ED25519_BYTES else point[2:]
        case KeyType.ML_DSA:
            return bytes(key[Attribute.VALUE])
    raise _Unfit("the type of the key is not supported")


def _sign(key: Any, call: Call) -> bytes:
    mechanism, data, parameter = _SIGNING.get(key.key_type), call.data, None
    if key.key_type == KeyType.RSA and call.pss_salt_bytes is not None:
        if call.hash_name not in HASHES:
            raise _Unfit("PSS in a token needs SHA-1 or SHA-2")
        mechanism, parameter = Mechanism.RSA_PKCS_PSS, (*HASHES[call.hash_name], call.pss_salt_bytes)
    elif key.key_type == KeyType.RSA and call.hash_name:
        algorithm = {"algorithm": call.hash_name.replace("-", "_"), "parameters": Null()}
        data = DigestInfo({"digest_algorithm": algorithm, "digest": data}).dump()
    _check_use(key, call, mechanism, "sign")
    signature = bytes(key.sign(data, mechanism=mechanism, mechanism_param=parameter))
    return encode_ecdsa_signature(signature) if key.key_type == KeyType.EC else signature


if __name__ == "__main__":
    main()
