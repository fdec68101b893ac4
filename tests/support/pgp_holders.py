"""Holders of PGP keys."""

import base64

import pysequoia


class Holder:
    """A person with a new key."""

    def __init__(self) -> None:
        self.secret = pysequoia.Tsk.generate("holder@example.org")
        self.certificate = self.secret.extract_certificate()
        self.fingerprint = self.certificate.fingerprint
        self.key = base64.b64encode(bytes(self.certificate)).decode()

    def decrypt(self, text: str) -> str:
        """Return the content of a message in Base64."""
        content = pysequoia.decrypt(base64.b64decode(text), self.secret.decryptor()).bytes
        assert content is not None
        return content.decode()
