"""One plugin of each kind, written with the SDK alone. `packages.py` installs this file as a package."""

import os
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct

from conclave.sdk import Engine, Login, Response, TokenParameters, operation
from conclave.sdk.databases import Plugin
from conclave.sdk.seals import BlockingService, secret_bytes


class Ticket(Struct):
    number: str


class Tickets(Engine):
    """Tickets, each with a lease, a task and a record that is swept."""

    type = "tickets"
    swept = "swept/"

    @operation("issue/{number}", update=True)
    def issue(self, ctx, number):
        for directory in ("lease", "task", "swept"):
            ctx.storage.put(f"{directory}/{number}", b"1")
        ctx.schedule(number, ctx.now_ns + 60 * 10**9)
        return Response({"number": number}, lease=ctx.lease(Ticket(number), ttl_seconds=60))

    @operation("left/{number}", read=True)
    def left(self, ctx, number):
        return Response(
            {"left": [each for each in ("lease", "task", "swept") if ctx.storage.exists(f"{each}/{number}")]}
        )

    def end_lease(self, ctx, lease):
        ENDED.append(lease.read(Ticket).number)
        ctx.storage.delete(f"lease/{ENDED[-1]}")

    def run_task(self, ctx, task):
        ctx.storage.delete(f"task/{task}")

    def sweep(self, storage, path, _now_ns):
        storage.delete(path)


class Door(Engine):
    """Lets anybody in."""

    type = "door"

    @operation("login", update=True, authenticated=False)
    def login(self, _ctx):
        return Response(login=Login("ada", "ada", TokenParameters(ttl_seconds=3600)))

    def renewal(self, _ctx, _token):
        return TokenParameters(ttl_seconds=7200)


class Folder(Plugin):
    """A directory with a file for each account."""

    default_creation = ["create"]  # noqa: RUF012

    def __init__(self, settings):
        self._path = Path(settings.details["connection_url"])

    async def verify(self):
        return ""

    async def create(self, name, password, _expires_ns, _statements):
        (self._path / name).write_text(password)

    async def renew(self, name, expires_ns, statements):
        pass

    async def delete(self, name, _statements, _hosts):
        (self._path / name).unlink(missing_ok=True)

    async def set_password(self, name, password, _statements):
        (self._path / name).write_text(password)

    async def aclose(self):
        pass


class KeySeal(BlockingService):
    """AES-GCM with a configured key."""

    keys = ("key",)

    def __init__(self, block):
        super().__init__(block)
        self._cipher = AESGCM(secret_bytes(block.settings["key"]))

    def encrypt_blocking(self, plaintext):
        nonce = os.urandom(12)
        return "1", nonce + self._cipher.encrypt(nonce, plaintext, None)

    def decrypt_blocking(self, stored):
        return self._cipher.decrypt(stored.ciphertext[:12], stored.ciphertext[12:], None)


ENDED: list[str] = []
