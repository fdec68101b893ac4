"""One-time passwords: a client gets one for a user and a host, and the host's PAM helper verifies it here.

Only a hash of the password is stored. The verification deletes it in the same atomic step, so it works once in the whole
cluster. An unused password expires with its lease.

A role serves the hosts in its `cidr_list`, except those in `exclude_cidr_list`. The *zero-address* roles serve every host.
"""

import ipaddress
from typing import Annotated, override

from msgspec import Meta, Struct

from conclave.engines.ssh.roles import (
    BODY_BYTES_MAX,
    REPORTED_ROLES,
    Role,
    each_role,
    entries,
    find_role,
    zero_address_roles,
)
from conclave.sdk import (
    Context,
    Engine,
    HeldLease,
    InvalidRequest,
    Later,
    MountContext,
    Response,
    hints,
    normalized,
    operation,
)
from conclave.sdk.crypto import hash_text, new_uuid
from conclave.sdk.fields import cidrs
from conclave.sdk.fields.cidrs import normal_address
from conclave.sdk.formats import clean_value


class Password(Struct, frozen=True, array_like=True):
    """The user and host that a password is for, stored at its `password_path`. New fields go last, with defaults."""

    username: str
    ip: str
    role_name: str
    expires_ns: int
    issued_ns: int = 0


class PasswordLease(Struct, frozen=True, array_like=True):
    """The data of a password's lease. New fields go last, with defaults."""

    path: str  # of the `Password` record


class Host(Struct):
    ip: Annotated[
        str, Meta(description="Required. The IP address of the host.", max_length=128), normalized(normal_address)
    ] = ""


class Account(Host):
    """A user at a host."""

    username: Annotated[str, Meta(description="The user; the role's `default_user` by default.", max_length=1024)] = ""


class Verify(Struct):
    """The password that a host was given."""

    otp: Annotated[str, Meta(description="Required. The one-time password.")] = ""


class PasswordOperations(Engine):
    """The part of the ssh engine that creates and verifies one-time passwords."""

    type = "ssh-passwords"

    @operation("creds/{name}", update=Account)
    @hints(title="Generate a one-time password")
    def create_password(self, ctx: MountContext, name: str, body: Account) -> Response:
        """Create a one-time password for a user at a host."""
        ip = _address(body.ip)
        role = find_role(ctx, name)
        if role is None:
            raise InvalidRequest(f'Role "{name}" not found')
        ctx.note_use(REPORTED_ROLES, name)
        if role.key_type != "otp":
            raise InvalidRequest(f'Role "{name}" signs keys and has no passwords; use sign/{name}, or -mode=ca')
        username = _username(role, body.username)
        if name not in zero_address_roles(ctx) and not _serves(role, ip):
            raise InvalidRequest("Error validating IP: IP does not belong to role")
        password = new_uuid(ctx.random)
        lease = ctx.lease(PasswordLease(password_path(password)), is_renewable=False)
        ctx.storage.put(password_path(password), Password(username, ip, name, lease.expires_ns, ctx.now_ns))
        data = {"ip": ip, "key": password, "key_type": "otp", "port": role.port, "username": username}
        return Response(data, lease=lease)

    @operation(
        "verify",
        update=Verify,
        authenticated=False,
        body_bytes_max=BODY_BYTES_MAX,
        storage_bound="nothing; it deletes a valid password",
    )
    def verify(self, ctx: Context, body: Verify) -> Response:
        """Use up a password, and return its user and address for the host to compare."""
        if body.otp == "verify-echo-request":  # the helper's test of its configuration
            return Response({"message": "verify-echo-response"})
        path = password_path(clean_value(body.otp))
        password = ctx.storage.get(path, Password)
        if password is None or ctx.has_ended(password.expires_ns, password.issued_ns):
            raise InvalidRequest("OTP not found")
        ctx.storage.delete(path)
        return Response({"ip": password.ip, "role_name": password.role_name, "username": password.username})

    @operation("lookup", update=Host, writes=False)
    @hints(title="Find the roles of an address")
    def lookup(self, ctx: Context, body: Host) -> Later:
        """List the roles that can issue one-time passwords for a host."""
        return _roles_for(ctx, _address(body.ip))

    @operation("tidy/dynamic-keys", delete=True)
    def tidy_dynamic_keys(self, ctx: Context) -> Response:
        """Respond to scripts that clean up after Vault's former dynamic keys; Conclave has no such keys."""
        del ctx
        return Response({"message": "Removed 0 of 0 host keys."})

    @override
    def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        ctx.storage.delete(lease.read(PasswordLease).path)


async def _roles_for(ctx: Context, ip: str) -> Response:
    for_any_address = zero_address_roles(ctx)
    names: list[str] = []
    async for name, role in each_role(ctx):
        if role.key_type != "otp":
            continue
        if name in for_any_address or _serves(role, ip):
            names.append(name)
    return Response({"roles": names or None})


def password_path(password: str) -> str:
    return f"otp/{hash_text(password, 'ssh-otp')}"


def _address(text: str) -> str:
    if not text:
        raise InvalidRequest("Missing ip")
    try:
        address = ipaddress.ip_address(clean_value(text))
    except ValueError:
        raise InvalidRequest(f'Invalid IP "{text}"') from None
    return str(getattr(address, "ipv4_mapped", None) or address)  # "::ffff:10.0.0.1" becomes "10.0.0.1".


def _username(role: Role, requested: str) -> str:
    if requested in ("", role.default_user):
        return role.default_user
    if not role.allowed_users:
        raise InvalidRequest("Username has to be either in allowed users list or has to be a default username")
    if role.allowed_users != "*" and requested not in entries(role.allowed_users):
        raise InvalidRequest("Username is not present is allowed users list")  # Vault's text, with its typo
    return requested


def _serves(role: Role, ip: str) -> bool:
    return _includes(role.cidr_list, ip) and not _includes(role.exclude_cidr_list, ip)


def _includes(listed: str, ip: str) -> bool:
    ranges = entries(listed)
    if not ranges:  # `cidrs.contains` takes an empty list to mean every address.
        return False
    return cidrs.contains(ranges, ip)
