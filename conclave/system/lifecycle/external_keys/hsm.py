"""The plugin "pkcs11" of `sys/external-keys`: keys in a hardware security module (HSM).

A *token* here is a device of PKCS #11. A *configuration* names a vendor's library, a token and its PIN. Each configuration
has a child process, which loads the library and keeps one session with the token (`hsm_process.py`).

A process that hangs, crashes or loses its session is replaced. A rejected PIN is not sent again, because tokens lock the
user after a few attempts. Only a failed login pauses the configuration; any other fault fails one call.

Configurations can name one token in several ways: by slot, label or serial number.
So a PIN that was rejected under one name is *suspect* under all others, and is not sent to a token that reports failed
attempts. `calls.py` defines the kinds of faults.
"""

import asyncio
import hashlib
import importlib.util
import logging
import socket
import subprocess
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple, override
from weakref import WeakValueDictionary

from msgspec import msgpack, structs

from conclave.extras import install_advice
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.system.lifecycle.external_keys.calls import (
    CALL_SECONDS_MAX,
    LENGTH_BYTES,
    LOGIN_SECONDS_MAX,
    Call,
    Holder,
    Login,
    Result,
    framed,
)
from conclave.system.lifecycle.external_keys.settings import Settings

log = logging.getLogger(__name__)

RESTART_SECONDS: Final = 1.0
"""The pause after a failed login; calls get its fault meanwhile. It doubles with each further one."""
RESTART_SECONDS_MAX: Final = 30.0
"""The longest pause after a failed login, and how long `Hsm._run` keeps a process despite "unclear" faults."""
EXIT_SECONDS_MAX: Final = 1.0
"""The time to log out, before the process is killed."""
PROCESSES_MAX: Final = 48
"""Limit of the processes of one namespace. Each configuration needs one, and so does each write of a configuration while its
login is verified. Terraform sends ten such writes at a time."""
REJECTED_PINS_MAX: Final = 1024
WRONG_PIN: Final = (
    "the token rejected the PIN, so it is not sent again; write another pin, or this one with verify=false"
)
_POLL_SECONDS: Final = 0.02
_CLOSED: Final = Result(fault="session", reason="the connection has just been closed; try again")


class LoginDigest(NamedTuple):
    """Identifies a login: the hashes of its PIN, and of the name of its token."""

    pin: bytes
    token: bytes


class Libraries:
    """What all configurations on a node share: the allowed libraries, the rejected PINs, and the locks of logins.

    Args:
        aliases: `pkcs11_aliases` of the node's configuration file: the path of each library, by its name.
        namespaces: its `pkcs11_namespaces`, which may use them besides the root namespace.
    """

    def __init__(self, aliases: Mapping[str, str], namespaces: Iterable[str] = ()) -> None:
        self.rejected: deque[LoginDigest] = deque(maxlen=REJECTED_PINS_MAX)
        # A login takes two locks: that of its name for the token (`Hsm._log_in`), and then that of the token itself
        # (`Hsm._try_pin`).
        self.login_locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()
        self.process_counts: Counter[str] = Counter()  # by namespace
        self._aliases = aliases
        self._namespaces = {"", *(each.strip("/") for each in namespaces)}

    def login(self, settings: Settings, namespace_path: str) -> Login:
        """Return the login of a configuration; raises `Unavailable` if this node does not allow it."""
        if namespace_path.strip("/") not in self._namespaces:
            raise Unavailable("this namespace is not in pkcs11_namespaces of the active node's configuration")
        if not (path := self._aliases.get(settings.lib or "")):
            raise Unavailable("lib must be a name in pkcs11_aliases of the active node's configuration")
        pin, slot, label, serial = _pin_and_token(settings)
        return Login(path, pin, slot, label, serial, encrypts_in_token=bool(settings.disable_software_encryption))

    def allow_again(self, settings: Settings) -> None:
        """Allow one more attempt with a rejected PIN."""
        if (digest := login_digest(settings)) in self.rejected:
            self.rejected.remove(digest)


class Hsm(Holder):
    """The client of one configuration. It passes one call at a time to the process.

    Args:
        note_rejection: called whenever the PIN is found to be rejected.
        is_pin_suspect: whether the stored configurations record a rejection of this PIN.
    """

    def __init__(
        self,
        settings: Settings,
        namespace_path: str,
        libraries: Libraries,
        note_rejection: Callable[[], object],
        *,
        is_pin_suspect: bool,
    ) -> None:
        self._settings = settings
        self._namespace_path = namespace_path
        self._libraries = libraries
        self._note_rejection = note_rejection
        self._is_pin_suspect = is_pin_suspect
        self._lock = asyncio.Lock()
        self._running: asyncio.Task[Result] | None = None
        self._process: _Process | None = None
        # After a failed login, calls get its result until the next login may start. The times are those of the event loop.
        self._failed_login = _CLOSED
        self._next_login_at = 0.0
        self._login_pause_seconds = RESTART_SECONDS
        self._keeps_process_until = 0.0  # despite "unclear" faults
        self._is_closed = False

    @override
    async def call(self, call: Call) -> bytes:
        login = self._libraries.login(self._settings, self._namespace_path)
        async with external_call("pkcs11", call.action):
            await self._lock.acquire()
            # The response must be read even if the caller gives up: it may say that the PIN is wrong. So the call is a task
            # of its own, which releases the lock when it ends.
            self._running = asyncio.create_task(self._run(login, call))
            self._running.add_done_callback(self._unlock)
            result = await asyncio.shield(self._running)
            if result.fault == "call":
                raise InvalidRequest(result.reason)
            if result.fault:
                raise Unavailable(result.reason)
        return result.data

    def _unlock(self, _task: object) -> None:
        self._running = None
        self._lock.release()

    async def _run(self, login: Login, call: Call) -> Result:
        """Use the session; a new one if there is none, or if it has ended."""
        if self._is_closed:
            return _CLOSED
        now = asyncio.get_running_loop().time
        # The fault of a call in the existing process decides what follows:
        # * No fault, "call" (bad input) or "key" (the key cannot be used): the result is returned.
        # * "pin" (the PIN is rejected): the result is returned, and `_ask` has stopped the process.
        # * "session" (no working session): a new process logs in, and the call is repeated once.
        # * "unclear" (a broken device, or bad input): like "session". But if a new process has recently had this fault,
        #   too, bad input is the likely cause. The process is then kept, and the result is returned.
        if self._process is not None:
            result = await self._ask(call, CALL_SECONDS_MAX)
            has_session_ended = result.fault == "session"
            may_new_process_help = result.fault == "unclear" and now() >= self._keeps_process_until
            if not (has_session_ended or may_new_process_help):
                return result
            await self._stop()
        # There is no process now. `_ask` starts one for the login.
        if now() < self._next_login_at:
            return self._failed_login
        login_result = await self._log_in(login)
        if login_result.fault:
            fields = {"lib": login.path, "reason": login_result.reason, "detail": login_result.data.decode()}
            log.warning("cannot log in to an HSM", extra=fields)
            self._failed_login = login_result
            self._next_login_at = now() + self._login_pause_seconds
            self._login_pause_seconds = min(2 * self._login_pause_seconds, RESTART_SECONDS_MAX)
            return login_result
        self._login_pause_seconds = RESTART_SECONDS
        result = await self._ask(call, CALL_SECONDS_MAX)
        if result.fault == "unclear":  # A new process has not helped, so the input may be the cause.
            self._keeps_process_until = now() + RESTART_SECONDS_MAX
        return result

    async def _log_in(self, login: Login) -> Result:
        if importlib.util.find_spec("pkcs11") is None:
            return Result(fault="session", reason=f"the active node lacks a library; {install_advice('pkcs11')}")
        digest = login_digest(self._settings)
        # Logins with the same name for the token take turns, so each sees whether the previous one's PIN was rejected.
        async with self._libraries.login_locks.setdefault(digest.token, asyncio.Lock()):
            if self._is_closed:
                return _CLOSED
            if digest in self._libraries.rejected:
                return self._reject_pin()
            return await self._try_pin(login, digest)

    def _reject_pin(self) -> Result:
        if (digest := login_digest(self._settings)) not in self._libraries.rejected:
            self._libraries.rejected.append(digest)
        self._note_rejection()
        return Result(fault="pin", reason=WRONG_PIN)

    async def _try_pin(self, login: Login, digest: LoginDigest) -> Result:
        """Log in, while no other configuration logs in to the same token, under whichever name."""
        # Simultaneous logins would all see that the token has attempts left, and together could lock it. So the process
        # gets the login twice. The first time, it only finds the token, and returns its serial number and label, which
        # select the lock. The second time, it sends the PIN.
        libraries = self._libraries
        found = await self._ask(login, LOGIN_SECONDS_MAX)
        if found.fault:
            return found
        token_identity = found.data
        async with libraries.login_locks.setdefault(token_identity, asyncio.Lock()):
            if self._is_closed:
                return _CLOSED
            is_suspect = self._is_pin_suspect or any(each.pin == digest.pin for each in libraries.rejected)
            return await self._ask(structs.replace(login, is_pin_suspect=is_suspect), LOGIN_SECONDS_MAX)

    async def _ask(self, message: Login | Call, seconds: float) -> Result:
        """Exchange one message with the process. Start it if there is none, and stop it if it is left without a session."""
        try:
            if self._process is None:
                if self._libraries.process_counts[self._namespace_path] >= PROCESSES_MAX:
                    return Result(fault="session", reason="this namespace has too many open sessions; try again")
                self._process = _Process()
                self._libraries.process_counts[self._namespace_path] += 1
            async with asyncio.timeout(seconds):
                result = await self._process.ask(message)
        except TimeoutError:
            result = Result(fault="session", reason="the library does not respond in time")
        except OSError, EOFError:
            result = Result(fault="session", reason="the library's process has ended, or cannot start")
        if result.fault in ("pin", "session"):
            await self._stop()
        return self._reject_pin() if result.fault == "pin" else result

    async def _stop(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            await process.stop()
            self._libraries.process_counts[self._namespace_path] -= 1

    @override
    def keep_credentials(self) -> None:
        pass  # A session that has ended is replaced at the next call.

    @override
    async def aclose(self) -> None:
        self._is_closed = True
        if self._running is not None:
            await asyncio.wait([self._running], timeout=EXIT_SECONDS_MAX)
        if self._running is not None and self._process is not None:
            # The call has not ended in time. Killing the process makes it fail, and so releases the lock.
            self._process.child.kill()
        async with self._lock:
            await self._stop()


class _Process:
    """The child. It is started with `subprocess`, because the event loop's functions for that would fork the whole node."""

    def __init__(self) -> None:
        self._socket, theirs = socket.socketpair()
        self._socket.settimeout(0)
        command = [sys.executable, "-P", "-m", f"{__name__}_process"]  # the module `hsm_process`
        with theirs:
            self.child = subprocess.Popen(command, stdin=theirs.fileno(), start_new_session=True)  # noqa: S603  (a fixed command)

    async def ask(self, message: Login | Call) -> Result:
        await asyncio.get_running_loop().sock_sendall(self._socket, framed(message))
        length = int.from_bytes(await self._read(LENGTH_BYTES))
        return msgpack.decode(await self._read(length), type=Result)

    async def _read(self, length: int) -> bytearray:
        received = bytearray()
        while len(received) < length:
            if not (piece := await asyncio.get_running_loop().sock_recv(self._socket, length - len(received))):
                raise EOFError
            received += piece
        return received

    async def stop(self) -> None:
        """Close the socket, so that the child logs out and exits. Kill it if that takes too long."""
        self._socket.close()
        if not await self._exits_in_time():
            self.child.kill()
            await self._exits_in_time()

    async def _exits_in_time(self) -> bool:
        for _ in range(int(EXIT_SECONDS_MAX / _POLL_SECONDS)):
            if self.child.poll() is not None:
                return True
            await asyncio.sleep(_POLL_SECONDS)
        return False


def login_digest(settings: Settings) -> LoginDigest:
    pin, *token = _pin_and_token(settings)
    token_name = msgpack.encode((settings.lib, token))
    return LoginDigest(hashlib.sha256(pin.encode()).digest(), hashlib.sha256(token_name).digest())


def _pin_and_token(settings: Settings) -> tuple[str, int | None, str, str]:
    """Return the PIN, and the slot, label and serial number that select its token."""
    pin = (settings.pin or "").rstrip("\r\n")  # The line break of `pin=@FILE` would cost one of the few attempts.
    slot = int(settings.slot, 0) if settings.slot else None
    return pin, slot, settings.token_label or "", settings.serial or ""
