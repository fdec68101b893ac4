"""The operator's input to `setup`: from flags, files, an earlier run, or prompts. It is checked before anything changes.

`Progress` is what `setup` remembers on a machine, so that a repeat continues. The `take_…` functions put their answers into
it. TLS is *managed* unless the operator brings a certificate with -tls-cert.
"""

import filecmp
import re
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from conclave.cli import reading
from conclave.cli.command import Call
from conclave.client.errors import CommandError, UsageError
from conclave.config.addresses import API_PORT
from conclave.crypto.primitives import PASSWORD_BYTES_MAX
from conclave.crypto.server_certificates import server_name
from conclave.formats import pem
from conclave.formats.files import exists
from conclave.formats.text import clean_value, read_file
from conclave.setup import seal_files
from conclave.setup.files import OWN_TLS_FILES, File
from conclave.setup.machine import Machine
from conclave.setup.progress import Progress, Stage

PORT_MAX: Final = 65534
"""The cluster port is the one after the API's, and must be a valid port, too."""
FILE_FLAGS: Final = ("seal", *OWN_TLS_FILES)
_OF_FOUNDER: Final = ("name", "admin", "password-file", "key-shares", "key-threshold", "pgp-keys", "keys-file")
"""The flags that only the first node of a new cluster takes."""
_EXCLUDES: Final = {"join": ("empty", *_OF_FOUNDER), "empty": _OF_FOUNDER}
"""By flag, the flags that cannot be combined with it."""
_NEEDS: Final = {"invitation-file": "join", "tls-cert": "tls-key", "tls-key": "tls-cert", "ca-cert": "tls-cert"}
"""By flag, the flag that must come with it."""


def check_flags(call: Call) -> None:
    flags = call.flags
    for name in ("dir", "seal", "keys-file", "pgp-keys", "tls-cert"):
        if flags.is_given(name) and not flags.text(name).strip(", "):  # `-dir=$UNSET` must not set up the service
            raise UsageError(f"-{name} is empty")
    for name, others in _EXCLUDES.items():
        for other in others:
            if flags.boolean(name) and flags.is_given(other):
                raise UsageError(f"-{name} excludes -{other}")
    for name, needed in _NEEDS.items():
        if flags.boolean(name) and not flags.boolean(needed):  # For a text, `boolean` tells whether it is not empty.
            raise UsageError(f"-{name} needs -{needed}")
    reading_stdin = [name for name in ("password-file", "invitation-file", "shares-file") if flags.text(name) == "-"]
    if len(reading_stdin) > 1:
        raise UsageError("Only one flag can read stdin")
    if call.format not in ("table", "json", "yaml"):
        raise UsageError("-format must be table, json or yaml")


def ask(call: Call, flag: str, question: str, *, is_secret: bool = False) -> str:
    """Prompt for what a flag has not given."""
    if not call.can_prompt:
        raise UsageError(f"Without a terminal, setup needs -{flag}.")
    if is_secret:
        return call.prompt_hidden(f"{question} (will be hidden): ")
    print(f"{question}: ", end="", file=call.stderr, flush=True)
    return reading.line(call.stdin)


def address_of(text: str) -> tuple[str, int]:
    """Return the host and the port of a value of -address."""
    text = clean_value(text).removeprefix("https://").removesuffix("/")
    wrong_form = "-address must be the HOST or HOST:PORT at which others reach this machine, such as 10.0.0.1"
    is_bare_ipv6 = text.count(":") > 1 and "[" not in text
    try:
        parts = urlsplit(f"//[{text}]" if is_bare_ipv6 else f"//{text}")
        host = server_name(parts.hostname or "")
        port = API_PORT if parts.port is None else parts.port
    except ValueError:
        raise UsageError(wrong_form) from None
    has_wildcard_or_url_part = re.search(r"[*/@?#]", text) is not None
    is_unspecified = not host.strip("0.:")  # such as 0.0.0.0 and ::
    if not 0 < port <= PORT_MAX or has_wildcard_or_url_part or is_unspecified:
        raise UsageError(wrong_form)
    return host, port


def names_of(texts: list[str]) -> tuple[str, ...]:
    """Return the distinct names in the values of -name. One value may have several, separated by commas or spaces."""
    try:
        return tuple(dict.fromkeys(server_name(name) for text in texts for name in text.replace(",", " ").split()))
    except ValueError as error:
        raise UsageError(f"-name: {error}") from error


def take_address(call: Call, progress: Progress) -> None:
    """Set the address and the names."""
    address = call.flags.text("address")
    names = call.flags.strings("name")
    if address:
        progress.host, progress.port = address_of(address)
    elif not progress.host:
        progress.host, progress.port = address_of(ask(call, "address", "Address of this machine"))
        if not names and not call.flags.boolean("empty"):
            names = [ask(call, "name", "DNS name of the whole cluster (optional)")]
    progress.names = names_of(names) or progress.names


def admin(call: Call, known: str) -> str:
    """Return the administrator's user name: that of the flag, or else the one `known` so far, or else ask for it."""
    name = clean_value(call.flags.text("admin")) or known
    if not name:
        name = ask(call, "admin", "User name of the administrator")
    name = name.lower()
    if not re.fullmatch(r"\w([\w.@-]{0,126}\w)?", name, re.ASCII):
        raise UsageError("-admin must be a name of letters, digits and the signs _ . @ -")
    return name


def password(call: Call, user: str) -> str:
    if source := call.flags.text("password-file"):
        text = reading.document(source, call.stdin).strip()  # as the prompt of `login` does
    else:
        text = ask(call, "password-file", f"New password for {user}", is_secret=True)
        if text != call.prompt_hidden("Repeat the password: "):
            raise UsageError("The passwords differ.")
    if not 0 < len(text.encode()) <= PASSWORD_BYTES_MAX or "\n" in text:
        raise UsageError(f"The password must be one line of 1 to {PASSWORD_BYTES_MAX} bytes.")
    return text


def take_files(call: Call, machine: Machine, progress: Progress) -> list[File]:
    """Return the copies of the operator's seal and certificates, and set the kind of TLS."""
    files: list[File] = []
    for flag in FILE_FLAGS:
        if call.flags.text(flag):
            files += _copies(call, machine, flag)
    certificate = machine.config / OWN_TLS_FILES["tls-cert"]
    # A file of an earlier run stays in use without its flag. Warn about that only before the stage `KEYS_SHOWN`.
    for flag, copy in (("seal", machine.seal_file), ("tls-cert", certificate)):
        if exists(copy) and not call.flags.text(flag) and progress.stage < Stage.KEYS_SHOWN:
            call.warn(f"Using the existing {copy}. To do without -{flag}, move that file away.")
    # With -tls-cert, the certificate is the operator's. Without it, TLS is managed, unless an earlier run has chosen the
    # operator's certificate and its copy still exists. Then both settings stay as they are.
    if call.flags.text("tls-cert"):
        progress.is_tls_managed = False
        progress.ca_file = str(machine.config / "ca.pem") if call.flags.text("ca-cert") else ""
    elif progress.is_tls_managed or not exists(certificate):
        progress.is_tls_managed = True
        progress.ca_file = str(machine.tls / "ca.pem")
    return files


def is_installed(call: Call, machine: Machine, flag: str) -> bool:
    """Tell whether the node has a flag's file: as `setup` writes it, or as a plain copy."""
    source = Path(call.flags.text(flag)).expanduser()
    try:
        copies = _copies(call, machine, flag)
        if all(each.path.read_bytes() == each.content for each in copies):
            return True
        # The last copy is that of the flag's own file. A seal may have a copy of its CA certificate before it.
        return filecmp.cmp(source, copies[-1].path, shallow=False)
    except CommandError, OSError, ValueError:
        return False


def _copies(call: Call, machine: Machine, flag: str) -> list[File]:
    """Return the files that the node gets for one of `FILE_FLAGS`, without writing them."""
    source = call.flags.text(flag)
    if flag == "seal":
        return seal_files.of_file(machine, Path(source).expanduser())
    path = machine.config / OWN_TLS_FILES[flag]
    content = read_file(Path(source).expanduser())
    extract_pem = pem.private_key if flag == "tls-key" else pem.certificates
    extracted = extract_pem(content, source).encode()
    is_in_place = Path(source).resolve() == path.resolve()  # Then the operator's file keeps its content.
    return [File(path, content if is_in_place else extracted, is_secret=True)]
