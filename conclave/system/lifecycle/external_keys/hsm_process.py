"""The child process that loads a PKCS#11 library, and uses the keys of an HSM for its node (`hsm.py`).

A vendor's library can hang or crash, so it runs in a process that the node can replace. In PKCS#11, a *token* is the device
with the keys, and a *mechanism* is an algorithm. A few wrong PINs lock a token.

The standard input is a socket to the node. Each message gets one `Result` (`calls.py` has the messages, and the faults):

1. A `Login` finds the token. The result identifies that token, so that the node can let its processes log in one at a time.
2. The same `Login` comes again when it is this process's turn, and logs in.
3. Any number of `Call`s follow.

The process looks a key up for each call, because an old handle can name another key. Source: PKCS #11 version 3.2.
"""

import contextlib
import signal
import socket
import sys
from typing import Any, Final

import pkcs11
from asn1crypto.algos import DigestInfo
from asn1crypto.core import Null, OctetString
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding
from msgspec import msgpack
from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass, TokenFlag
from pkcs11.util.ec import encode_ec_public_key, encode_ecdsa_signature
from pkcs11.util.rsa import encode_rsa_public_key

from conclave.system.lifecycle.external_keys.calls import (
    LENGTH_BYTES,
    LOGIN_SECONDS_MAX,
    Call,
    Fault,
    KeySettings,
    Login,
    Result,
    framed,
)
from conclave.system.lifecycle.pkcs11_tokens import (
    GCM,
    HASHES,
    attribute,
    decrypted,
    encrypted,
    found_token,
    public_half,
)

_SIGNING: Final = {
    KeyType.EC: Mechanism.ECDSA,
    KeyType.EC_EDWARDS: Mechanism.EDDSA,
    KeyType.ML_DSA: Mechanism.ML_DSA,
    KeyType.RSA: Mechanism.RSA_PKCS,
}
_OF_PIN: Final = (pkcs11.PinIncorrect, pkcs11.PinInvalid, pkcs11.PinLenRange, pkcs11.PinExpired, pkcs11.PinLocked)
_OF_DEVICE: Final = (pkcs11.DeviceError, pkcs11.DeviceMemory, pkcs11.DeviceRemoved, pkcs11.UserNotLoggedIn)
_OF_CONNECTION: Final = (pkcs11.TokenNotPresent, pkcs11.SessionClosed, pkcs11.SessionHandleInvalid, pkcs11.SessionCount)
_MAY_LOCK: Final = "the PIN is locked, or another attempt could lock it; check it, and log in with the vendor's tool"
_LAST_ATTEMPT: Final = TokenFlag.USER_PIN_FINAL_TRY | TokenFlag.USER_PIN_LOCKED
_ED25519_BYTES: Final = 32
_EC_POINT_BYTES: Final = (57, 65, 97, 133)
"""The lengths of a bare point on P-224 to P-521. Most tokens wrap a point in an octet string; only the length shows that."""
_CIPHERTEXT_BYTES_MIN: Final = 28
"""A nonce and a tag."""


class _Unfit(Exception):
    """The key cannot do what the call asks."""


class _MayLock(pkcs11.PKCS11Error):
    """The key wants the PIN, but the token has no attempt to spare."""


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
            # Another process may try a PIN before this one's turn comes. So `get_token` reads the token's flags again.
            node.sendall(framed(Result(token.serial + token.label.encode())))
            login = msgpack.decode(_receive(), type=Login)
            session = _log_in(token.slot.get_token(), login)
        except RuntimeError as error:  # the base of the library's errors
            message = str(error).encode(errors="replace")
            session = Result(data=message, fault="session", reason=f"cannot log in: {_cause(error)}")
        # A `Result` instead of a session is the fault of a failed login. The process sends it, and ends.
        if isinstance(session, Result):
            node.sendall(framed(session))
            return
        stack.enter_context(session)
        node.sendall(framed(Result()))
        _serve(node, session, login)


def _log_in(token: Any, login: Login) -> Any:
    """Return a session, or a `Result` with the fault.

    This never uses the last attempt before the PIN locks, because the node's seal may need the same PIN. A PIN that some
    token has already rejected is not even tried once this token has counted a wrong attempt.
    """
    if not login.pin:
        return token.open()
    if token.flags & _LAST_ATTEMPT or (login.is_pin_suspect and TokenFlag.USER_PIN_COUNT_LOW in token.flags):
        return Result(fault="session", reason=_MAY_LOCK)
    try:
        return token.open(user_pin=login.pin)
    except _OF_PIN:
        return Result(fault="pin")


def _serve(node: socket.socket, first: Any, login: Login) -> None:
    """Perform calls. A failed one can leave its operation active, so the next gets a new session, which shares the login."""
    # `first` is the session that has logged in. It stays open, so that the later sessions keep the login.
    session = first
    while True:
        result = _result(session, login, msgpack.decode(_receive(), type=Call))
        # After the other two faults, "pin" and "session", the node ends this process, so they need no new session.
        if result.fault in ("call", "key", "unclear"):
            with contextlib.suppress(pkcs11.PKCS11Error):  # Some tokens have only one session.
                if session is not first:
                    session.close()
                session = first.token.open()
            if not _is_logged_in(session, login):
                result = Result(fault="session", reason=result.reason)
        node.sendall(framed(result))


def _receive() -> bytes:
    """Wait for a message. The alarm ends a process that hangs after its node has died."""
    signal.alarm(0)  # Waiting for the node has no time limit, but the work on its message has.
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
    except ValueError, OverflowError:
        return Result(fault="call", reason="the input does not fit the key, or the key's type is not supported")
    except pkcs11.PKCS11Error as error:
        return Result(fault=_fault(error, call), reason=_cause(error))


def _fault(error: Exception, call: Call) -> Fault:
    # The fault tells the node what to do (`hsm.py`):
    #
    #   "pin"      the token has rejected the PIN         end this process, and do not send that PIN again
    #   "session"  there is no working session            replace this process
    #   "unclear"  a broken device, or bad input          replace this process, unless that has just failed to help
    #   "key"      the key cannot be found or used now    fail the call as unavailable
    #   "call"     the input does not fit the key         fail the call as an invalid request
    #
    # After a rejected PIN, ending the operation can fail, too. The PIN's error is then only the context of the later one.
    if isinstance(error, _OF_PIN) or isinstance(error.__context__, _OF_PIN):
        return "pin"
    if isinstance(error, _OF_CONNECTION):
        return "session"
    # Libraries use these errors both for their own faults and for bad input, above all for a damaged ciphertext.
    is_general = type(error) in (pkcs11.GeneralError, pkcs11.FunctionFailed, pkcs11.PKCS11Error)
    if isinstance(error, _OF_DEVICE) or (is_general and call.action != "decrypt"):
        return "unclear"
    return "key" if isinstance(error, pkcs11.NoSuchKey | pkcs11.MultipleObjectsReturned | _MayLock) else "call"


def _is_logged_in(session: Any, login: Login) -> bool:
    """Tell whether the session works, and still has its login. Only a user who is logged in sees private objects."""
    try:
        with contextlib.suppress(pkcs11.RandomNoRNG, pkcs11.FunctionNotSupported):
            session.generate_random(8)  # This only tests the session.
        return not login.pin or any(True for _ in session.get_objects({Attribute.PRIVATE: True}))
    except pkcs11.PKCS11Error:
        return False


def _cause(error: Exception) -> str:
    """Name an error without its message, which may have a path of the node."""
    known: dict[type, str] = {
        pkcs11.NoSuchToken: "the token is not present",
        pkcs11.NoSuchKey: "the token has no such key; name a pair's private key, and give its public key the same id",
        _MayLock: _MAY_LOCK,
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
        return _sign(key, call, _pin_for(key, login))
    if call.action == "public_key":
        return b"" if key.key_type == KeyType.AES else _encoded(key)
    if key.key_type == KeyType.AES:
        return _use_aes(key, call)
    return _use_rsa(key, login, call)


def _use_aes(key: Any, call: Call) -> bytes:
    """Encrypt or decrypt with AES-GCM."""
    _check_use(key, call, Mechanism.AES_GCM, call.action)
    if call.action == "decrypt":
        _check_ciphertext(call.data)
        return decrypted(key, GCM, call.data, call.associated_data, pin=None)
    return encrypted(key, GCM, call.data, call.associated_data)


def _use_rsa(private: Any, login: Login, call: Call) -> bytes:
    """Encrypt or decrypt with RSA-OAEP, and reject other types of key. Even to encrypt, the key must allow decrypting."""
    mechanism = Mechanism.RSA_PKCS_OAEP if private.key_type == KeyType.RSA else None
    _check_use(private, call, mechanism, "decrypt")
    hash_name = (call.key.rsa_oaep_hash or "sha256").lower()
    if call.associated_data:
        raise _Unfit("an RSA key takes no associated data")
    if call.action == "decrypt":
        _check_ciphertext(call.data)
        return decrypted(private, hash_name, call.data, call.associated_data, pin=_pin_for(private, login))
    if login.encrypts_in_token:
        public_in_token = public_half(private)
        _check_use(public_in_token, call, mechanism, "encrypt")
        return encrypted(public_in_token, hash_name, call.data, call.associated_data)
    public: Any = serialization.load_der_public_key(_encoded(private))
    algorithm = getattr(hashes, hash_name.upper())()
    return bytes(public.encrypt(call.data, padding.OAEP(padding.MGF1(algorithm), algorithm, None)))


def _check_ciphertext(ciphertext: bytes) -> None:
    if len(ciphertext) < _CIPHERTEXT_BYTES_MIN:
        raise _Unfit("the ciphertext is too short")


def _pin_for(key: Any, login: Login) -> str | None:
    """Return the PIN if the key needs it at each use, and otherwise None."""
    if not (login.pin and attribute(key, Attribute.ALWAYS_AUTHENTICATE)):
        return None
    if key.session.token.slot.get_token().flags & _LAST_ATTEMPT:
        raise _MayLock
    return login.pin


def _find(session: Any, key: KeySettings, kind: ObjectClass) -> Any:
    return session.get_key(kind, label=key.label or None, id=key.id_bytes or None)


def _check_use(key: Any, call: Call, mechanism: Mechanism | None, ability: str) -> None:
    # The library gives a key the methods "sign", "encrypt" and "decrypt" only if its attributes allow these. `mechanism`
    # is None if the key's type has none for the call.
    if mechanism is None or not hasattr(key, ability):
        raise _Unfit(f"the key cannot {ability}")
    if call.key.mechanism_number not in (None, mechanism):
        raise _Unfit(f"this needs CKM_{mechanism.name}, but the key's mechanism is {call.key.mechanism}")


def _encoded(private: Any) -> bytes:
    """Return the public key of a private key."""
    match private.key_type:
        case KeyType.EC:
            public = public_half(private)
            if len(point := public[Attribute.EC_POINT]) in _EC_POINT_BYTES:
                point = OctetString(point).dump()
            wrapped: Any = {Attribute.EC_PARAMS: public[Attribute.EC_PARAMS], Attribute.EC_POINT: point}
            return encode_ec_public_key(wrapped)
        case KeyType.RSA:
            has_numbers = attribute(private, Attribute.MODULUS) and attribute(private, Attribute.PUBLIC_EXPONENT)
            return encode_rsa_public_key(private if has_numbers else public_half(private))
        case KeyType.EC_EDWARDS:
            point = bytes(public_half(private)[Attribute.EC_POINT])
            return point if len(point) == _ED25519_BYTES else point[2:]  # without an octet string's tag and length
        case KeyType.ML_DSA:
            return bytes(public_half(private)[Attribute.VALUE])
    raise _Unfit("the type of the key is not supported")


def _sign(key: Any, call: Call, pin: str | None) -> bytes:
    mechanism = _SIGNING.get(key.key_type)
    data = call.data
    parameter = None
    if key.key_type == KeyType.RSA and call.pss_salt_bytes is not None:
        if call.hash_name not in HASHES:
            raise _Unfit("PSS in a token needs SHA-1 or SHA-2")
        mechanism = Mechanism.RSA_PKCS_PSS
        parameter = (*HASHES[call.hash_name], call.pss_salt_bytes)
    elif key.key_type == KeyType.RSA and call.hash_name:
        algorithm = {"algorithm": call.hash_name.replace("-", "_"), "parameters": Null()}
        data = DigestInfo({"digest_algorithm": algorithm, "digest": data}).dump()
    _check_use(key, call, mechanism, "sign")
    signature = bytes(key.sign(data, mechanism=mechanism, mechanism_param=parameter, pin=pin))
    return encode_ecdsa_signature(signature) if key.key_type == KeyType.EC else signature


if __name__ == "__main__":
    main()
