"""`seal "pkcs11"`: AES-GCM or RSA-OAEP with a key that stays in a hardware security module.

The terms are those of PKCS #11. The *library* is the vendor's driver. A *token* is a store of keys in the module, not a
client's token; a *slot* holds one token. A login with the PIN opens a *session* on it.

The node logs in once. After a failure it initialises the library again, so that the node needs no restart after the module
was unreachable. A rejected PIN is not sent again, because modules lock the user after a few attempts.

Source: PKCS #11 version 2.40.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

import pkcs11
from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass

from conclave.config.seals import Pkcs11Seal
from conclave.sdk.seals import BlockingService, SealFailed, secret_text
from conclave.storage.barrier.seal import StoredKey
from conclave.system.lifecycle.pkcs11_tokens import GCM, attribute, decrypted, encrypted, found_token, public_half

_CLASSES: Final = {Mechanism.AES_GCM: ObjectClass.SECRET_KEY, Mechanism.RSA_PKCS_OAEP: ObjectClass.PRIVATE_KEY}
"""The class of the key that decrypts, by mechanism."""
_WRONG_PIN: Final = "the token rejected the PIN; it is not tried again until it changes or the node restarts"


class _Login:
    """The process's one session.

    A library's state is global to the process. During a migration from one HSM seal to another, the two seals therefore take
    turns: each closes the other's session before it opens its own.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open = contextlib.ExitStack()  # closing it ends the session, and finalises the library
        self._owner: Hsm | None = None  # the seal that has opened the session
        self._session: Any = None

    def run[T](self, owner: Hsm, work: Callable[[Any], T]) -> T:
        """Run `work` in the seal's session; in a new one if there is none, or if it fails there."""
        with self._lock:
            if self._owner is owner:
                with contextlib.suppress(pkcs11.PKCS11Error):  # After an error, the code below logs in again.
                    # This tests the session first, because a search for a key in a dead one would print a traceback.
                    self._session.generate_random(8)
                    return work(self._session)
            self._owner = None
            with contextlib.suppress(pkcs11.PKCS11Error):  # a broken session cannot log out
                self._open.close()
            self._session = self._open.enter_context(owner.session())
            self._owner = owner
            return work(self._session)


_login = _Login()


class Hsm(BlockingService):
    """The seal with one key of a token.

    The key id that is stored with a ciphertext is "method:id:label", so that the old key is still found after the
    configuration changes. The method is "gcm" for an AES key, and the name of OAEP's hash for an RSA key.
    """

    def __init__(self, block: Pkcs11Seal) -> None:
        super().__init__(block, block.lib, block.slot, block.token_label, block.key_label, block.key_id)
        if not (block.slot or block.token_label):
            raise SealFailed("set slot or token_label")
        if not (block.key_label or block.key_id):
            raise SealFailed("set key_label or key_id")
        try:
            self._slot = int(block.slot, 0) if block.slot else None
            self._id = bytes.fromhex(block.key_id.removeprefix("0x"))
        except ValueError:
            raise SealFailed("slot must be a number, and key_id must be bytes in hex") from None
        self._block = block
        # The classes of key to look for, in order. Without a mechanism, an AES key comes before an RSA key.
        self._classes = [_CLASSES[_mechanism(block.mechanism)]] if block.mechanism else list(_CLASSES.values())
        self._rejected_pin: str | None = None

    def encrypt_blocking(self, plaintext: bytes) -> tuple[str, bytes]:
        def encrypt(session: Any) -> tuple[str, bytes]:
            key = self._encryption_key(session)
            method = GCM if key.object_class == ObjectClass.SECRET_KEY else self._block.rsa_oaep_hash
            return f"{method}:{self._id.hex()}:{self._block.key_label}", encrypted(key, method, plaintext)

        return _login.run(self, encrypt)

    def decrypt_blocking(self, stored: StoredKey) -> bytes:
        method, key_id, label = stored.key_id.split(":", 2)
        kind = ObjectClass.SECRET_KEY if method == GCM else ObjectClass.PRIVATE_KEY

        def decrypt(session: Any) -> bytes:
            key = session.get_key(kind, label=label or None, id=bytes.fromhex(key_id) or None)
            # Some keys demand the PIN again for each use.
            pin = secret_text(self._block.pin, "pin") if attribute(key, Attribute.ALWAYS_AUTHENTICATE) else None
            return decrypted(key, method, stored.ciphertext, pin=pin)

        return _login.run(self, decrypt)

    def _encryption_key(self, session: Any) -> Any:
        """Return the AES key, or the public half of the RSA key. Without either, `generate_key` creates an AES key."""
        names = {"label": self._block.key_label or None, "id": self._id or None}
        for kind in self._classes:
            with contextlib.suppress(pkcs11.NoSuchKey):
                key = session.get_key(kind, **names)
                return key if kind == ObjectClass.SECRET_KEY else public_half(key)
        if not self._block.generate_key or ObjectClass.SECRET_KEY not in self._classes:
            raise SealFailed(f"the token has no suitable key {self._block.key_label or self._block.key_id!r}")
        template = {Attribute.SENSITIVE: True, Attribute.EXTRACTABLE: False}
        return session.generate_key(KeyType.AES, 256, store=True, template=template, **names)

    @contextlib.contextmanager
    def session(self) -> Iterator[Any]:
        """Initialise the library, and log in."""
        pin = secret_text(self._block.pin, "pin")
        if pin == self._rejected_pin:
            raise SealFailed(_WRONG_PIN)
        block = self._block
        try:
            with (
                found_token(block.lib, self._slot, block.token_label) as token,
                token.open(user_pin=pin, rw=block.generate_key) as session,
            ):
                yield session
        except pkcs11.PinIncorrect:
            self._rejected_pin = pin
            raise SealFailed(_WRONG_PIN) from None
        except pkcs11.NoSuchToken:
            raise SealFailed(f"the token {block.token_label or block.slot!r} is not present") from None


def _mechanism(text: str) -> Mechanism:
    """Parse a mechanism's number, such as "0x1087", or its name, such as "CKM_AES_GCM"."""
    with contextlib.suppress(KeyError, ValueError):
        found = Mechanism(int(text, 0)) if text[0].isdigit() else Mechanism[text.upper().removeprefix("CKM_")]
        if found in _CLASSES:
            return found
    raise SealFailed(f"mechanism {text!r} is not supported: use CKM_AES_GCM or CKM_RSA_PKCS_OAEP")
