"""`conclave ssh`: gets a certificate or a one-time password, and runs `ssh` with it."""

import getpass
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from conclave.cli import reading
from conclave.cli.command import ANY_NUMBER, OUTPUT_FLAGS, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_secret, show_warnings
from conclave.cli.ssh_arguments import Destination, destination_of
from conclave.client.errors import CommandError, Rejected, ServerError, UsageError
from conclave.client.responses import Secret

_KEY_NAMES: Final = ("id_ed25519", "id_ecdsa", "id_rsa")
_PERMISSIONS: Final = ("X11-forwarding", "agent-forwarding", "port-forwarding", "pty", "user-rc")
_EXIT_SIGNAL: Final = 128
"""If a signal has killed a program, a shell reports this number plus that of the signal."""


@command(
    "ssh [options] [USER@]HOST [ssh options] [COMMAND]",
    *OUTPUT_FLAGS,
    Flag("mode", "ca or otp. If not set: the role's type if you may read the role, else otp."),
    Flag("role", "The role; if not set, the one OTP role that covers the host."),
    Flag("mount-point", "Path of the ssh engine.", default="ssh/"),
    Flag("no-exec", "Print the certificate or password instead of connecting.", Kind.BOOLEAN),
    Flag("strict-host-key-checking", "Value of ssh's StrictHostKeyChecking.", variable="SSH_STRICT_HOST_KEY_CHECKING"),
    Flag("user-known-hosts-file", "Value of ssh's UserKnownHostsFile.", variable="SSH_USER_KNOWN_HOSTS_FILE"),
    Flag(
        "host-key-mount-point",
        "Path of the ssh engine that signs host keys. Hosts are checked strictly, against its issuer instead of known_hosts.",
        variable="SSH_HOST_KEY_MOUNT_POINT",
    ),
    Flag(
        "host-key-hostnames", "Hosts for which that issuer is trusted.", default="*", variable="SSH_HOST_KEY_HOSTNAMES"
    ),
    Flag("private-key-path", "Your private key; if not set, id_ed25519, id_ecdsa or id_rsa in ~/.ssh."),
    Flag("public-key-path", "Your public key; if not set, the private key's path with .pub."),
    Flag("valid-principals", "Names in the certificate, separated by commas; if not set, the user."),
    Flag("ssh-executable", "The ssh program.", default="ssh", variable="SSH_EXECUTABLE"),
    arguments=(1, ANY_NUMBER),
    passes_arguments=True,
)
def ssh(call: Call) -> int:
    """Log in to a host with a new certificate or a one-time password.

    All arguments are passed to ssh, and the exit code is ssh's. A one-time password is entered by sshpass if that is
    installed, and printed otherwise.

    $ conclave ssh -mode=ca -role=staff deploy@web.example.com
    $ conclave ssh -mode=otp -role=legacy admin@10.0.0.7 -p 2222 uptime
    """
    destination = destination_of(call.arguments)
    destination = destination._replace(user=destination.user or getpass.getuser())
    is_ca = _mode(call) == "ca"
    secret = _certificate(call, destination) if is_ca else _password(call, destination)
    if call.flags.boolean("no-exec") or secret.wrap_info:  # A wrapped response has no credential to connect with.
        return show_secret(call, secret)
    show_warnings(call, secret.warnings)
    with tempfile.TemporaryDirectory(prefix="conclave-ssh-") as directory:
        if is_ca:
            return _connect_with_certificate(call, secret, Path(directory))
        try:
            return _connect_with_password(call, secret, destination, Path(directory))
        finally:
            _discard(call, secret)


def _mode(call: Call) -> str:
    mode = call.flags.text("mode").lower()
    role = call.flags.text("role")
    if not mode and role:
        with suppress(Rejected):  # The user may not be allowed to read the role.
            found = call.client.read(_path(call, f"roles/{role}"))
            mode = found.data.get("key_type", "") if found and found.data else ""
    if mode not in ("", "ca", "otp"):
        raise UsageError(f"Unknown SSH mode: {mode}; expected ca or otp")
    if mode == "ca" and not role:
        raise UsageError("-mode=ca needs -role")
    return mode or "otp"


def _path(call: Call, below: str) -> str:
    return f"{call.flags.text('mount-point').strip('/')}/{below}"


def _write(call: Call, below: str, fields: Mapping[str, Any]) -> Secret:
    secret = call.client.write(_path(call, below), fields)
    if secret is None:
        raise ServerError(f"{_path(call, below)} returned nothing; check -mount-point")
    return secret


# -- certificates --


def _key_files(call: Call) -> tuple[str, str]:
    """Return the paths of the private and the public key."""
    public = call.flags.text("public-key-path")
    private: str | Path = call.flags.text("private-key-path") or public.removesuffix(".pub")
    if not private:
        usual = (Path.home() / ".ssh" / name for name in _KEY_NAMES)
        private = next(filter(Path.exists, usual), "")
    if not private:
        raise UsageError("there is no key in ~/.ssh; create one with ssh-keygen, or set -private-key-path")
    return str(Path(private).expanduser()), public or f"{private}.pub"


def _certificate(call: Call, destination: Destination) -> Secret:
    """Request the permissions that a plain key has; if the role rejects them, take its defaults."""
    _, file = _key_files(call)
    public_key = reading.document(file, call.stdin)
    if "PRIVATE KEY" in public_key:
        raise UsageError(f"{file} is a private key; -public-key-path needs the .pub file")
    principals = call.flags.text("valid-principals") or destination.user
    fields = {"public_key": public_key, "valid_principals": principals, "cert_type": "user"}
    path = f"sign/{call.flags.text('role')}"
    with doing(f"failed to sign public key {file}"):
        try:
            return _write(call, path, {**fields, "extensions": {f"permit-{name}": "" for name in _PERMISSIONS}})
        except Rejected as error:
            if not any("are not on allowed list" in message for message in error.messages):
                raise
        return _write(call, path, fields)


def _connect_with_certificate(call: Call, secret: Secret, directory: Path) -> int:
    private, _ = _key_files(call)
    certificate = directory / "key-cert.pub"
    certificate.write_text(secret.data["signed_key"], encoding="ascii")
    return _run(call, [*_ssh(call, directory), "-i", private, "-o", f'CertificateFile="{certificate}"'])


# -- one-time passwords --


def _password(call: Call, destination: Destination) -> Secret:
    try:
        ip = _ip_of(destination.host)
    except (OSError, UnicodeError) as error:
        raise CommandError(f"failed to resolve the address of {destination.host}: {error}") from None
    role = call.flags.text("role") or _only_role(call, ip)
    with doing("failed to generate credential"):
        return _write(call, f"creds/{role}", {"username": destination.user, "ip": ip})


def _ip_of(host: str) -> str:
    """Return the host's first IPv4 address, or else its first address of any family."""
    found = socket.getaddrinfo(host, None)
    of_ipv4 = [address for family, *_, address in found if family == socket.AF_INET]
    of_any_family = [address for *_, address in found]
    ip, *_port_and_rest = (of_ipv4 or of_any_family)[0]
    return str(ip)


def _only_role(call: Call, ip: str) -> str:
    with doing(f"Error finding roles for {ip}"):
        roles: list[str] = (_write(call, "lookup", {"ip": ip}).data or {}).get("roles") or []
    if len(roles) != 1:
        raise UsageError(f"set -role; the roles with passwords for {ip} are: {', '.join(roles) or 'none'}")
    return roles[0]


def _connect_with_password(call: Call, secret: Secret, destination: Destination, directory: Path) -> int:
    words = _ssh(call, directory)
    if not destination.port:  # The user's own port overrides that of the role.
        words += ["-p", str(secret.data["port"])]
    sshpass = shutil.which("sshpass", path=call.environment.get("PATH"))
    if sshpass is not None:
        return _run(call, [sshpass, "-e", *words], SSHPASS=secret.data["key"])
    call.warn("Enter this password at the prompt, or install sshpass to have it entered.")
    call.out(f"OTP for the session is: {secret.data['key']}")
    return _run(call, words)


def _discard(call: Call, secret: Secret) -> None:
    """Use up a password in case the login failed. Unlike revoking its lease, this needs no permission."""
    try:
        _write(call, "verify", {"otp": secret.data["key"]})
    except ServerError as error:
        if "OTP not found" not in str(error):  # That error is the usual one: the login has used the password.
            call.warn(f"The password may still be valid; revoke the lease {secret.lease_id}. {error}")


# -- the ssh program --


def _ssh(call: Call, directory: Path) -> list[str]:
    """Return the program with its options for host keys."""
    checking = call.flags.text("strict-host-key-checking")
    known_hosts = call.flags.text("user-known-hosts-file")
    if mount := call.flags.text("host-key-mount-point").strip("/"):
        with doing("failed to get host signing key"):
            issuer = call.client.request("GET", f"{mount}/public_key").body.decode()
        file = directory / "known_hosts"
        file.write_text(f"@cert-authority {call.flags.text('host-key-hostnames')} {issuer}\n", encoding="utf-8")
        checking = "yes"
        known_hosts = f'"{file}"'
    words = [call.flags.text("ssh-executable")]
    if checking:
        words += ["-o", f"StrictHostKeyChecking={checking}"]
    if known_hosts:
        words += ["-o", f"UserKnownHostsFile={known_hosts}"]
    return words


def _run(call: Call, words: Sequence[str], **variables: str) -> int:
    call.stdout.flush()
    try:
        code = subprocess.call([*words, *call.arguments], env={**call.environment, **variables})  # noqa: S603  (the user's own command)
    except OSError as error:
        raise CommandError(f"failed to run {words[0]}: {error.strerror}") from None
    return code if code >= 0 else _EXIT_SIGNAL - code  # `subprocess` reports a signal as its negative number.
