"""The commands for auth methods: `auth enable, disable, tune, move, list, help`.

Most of their work is the same as for secrets engines, so `cli/mounts/` does it. `AUTH` stands for the auth methods there.
"""

from typing import Final

from conclave.cli.command import FORMAT, YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.mounts.flags import ENABLE_FLAGS, TOKEN_TYPE, TUNE_FLAGS
from conclave.cli.mounts.kinds import AUTH
from conclave.cli.mounts.moving import move_mount
from conclave.client.errors import EXIT_OK, UsageError


@command("auth enable [options] TYPE", *ENABLE_FLAGS, TOKEN_TYPE, arguments=(1, 1))
def enable(call: Call) -> int:
    """Mount an auth method.

    $ conclave auth enable -path=people userpass
    """
    method = call.argument(0).strip()
    with doing(f"Error enabling {method} auth"):
        path = AUTH.enable(call, method)
    call.out(f"Success! Enabled {method} auth method at: {path}/")
    return EXIT_OK


@command("auth disable [options] PATH", YES, arguments=(1, 1))
def disable(call: Call) -> int:
    """Unmount an auth method, and revoke all its tokens. At a terminal, it asks first.

    $ conclave auth disable people/
    """
    return AUTH.disable(call)


@command(
    "auth tune [options] PATH",
    *TUNE_FLAGS,
    TOKEN_TYPE,
    Flag("user-lockout-threshold", "Number of failed logins that lock out a user.", Kind.COUNT),
    Flag("user-lockout-duration", "Duration of a lockout.", Kind.DURATION),
    Flag("user-lockout-counter-reset-duration", "Time after which failed logins are forgotten.", Kind.DURATION),
    Flag("user-lockout-disable", "Disable lockouts.", Kind.BOOLEAN),
    arguments=(1, 1),
)
def tune(call: Call) -> int:
    """Change the settings of a mounted auth method.

    $ conclave auth tune -default-lease-ttl=1h people/
    """
    return AUTH.tune(call)


@command("auth move [options] SOURCE DESTINATION", arguments=(2, 2))
def move(call: Call) -> int:
    """Move an auth method to another path, and revoke its tokens.

    $ conclave auth move people/ staff/
    """
    # Both paths may be given with or without "auth/".
    source = AUTH.prefix + call.path_argument(0).removeprefix(AUTH.prefix)
    target = AUTH.prefix + call.path_argument(1).removeprefix(AUTH.prefix)
    return move_mount(call, AUTH.noun, source, target)


@command("auth list [options]", FORMAT, Flag("detailed", "Show all details.", Kind.BOOLEAN))
def list_methods(call: Call) -> int:
    """List the mounted auth methods."""
    return AUTH.show_all(call)


_HELP: Final = {
    "approle": "role_id=... secret_id=...: login of machines.",
    "aws": "[role=...] [header_value=...] [region=us-east-1] [aws_access_key_id=... aws_secret_access_key=... "
    "[aws_security_token=...]]: login with AWS credentials; by default those of this machine.",
    "azure": "role=... [resource=...] [client_id=...] [jwt=...]: login with a managed identity of Azure.",
    "cert": "[name=ROLE]: login with the client certificate of -client-cert and -client-key.",
    "gcp": "role=... [credentials=@FILE] [service_account=...] [jwt_exp=15m]: login with an identity of Google Cloud.",
    "github": "[token=...]: login with a personal access token; else VAULT_AUTH_GITHUB_TOKEN, or a prompt.",
    "jwt": "role=... jwt=...: login with a signed token of an external system.",
    "kubernetes": "role=... jwt=@/var/run/secrets/kubernetes.io/serviceaccount/token: login of pods.",
    "ldap": "username=... [password=...]: login with a directory account; prompts for a missing password.",
    "oidc": "[role=...] [port=8250] [skip_browser=true]: login at an identity provider, in a browser.",
    "okta": "username=... [password=...] [totp=...] [provider=OKTA|GOOGLE]: login at Okta; without totp, by a push.",
    "radius": "username=... [password=...]: login with a RADIUS server.",
    "token": "TOKEN: login with an existing token; prompts for a missing one.",
    "userpass": "username=... [password=...]: login with a password; prompts for a missing one.",
}


@command("auth help [options] TYPE", arguments=(1, 1))
def help_method(call: Call) -> int:
    """Print the arguments of `login` for a type of auth method, or for the method mounted at a path."""
    named = call.path_argument()
    if named not in _HELP:  # It is no known type, so it may be the path of a mount.
        mount = AUTH.mounted(call).get(named + "/") or {}
        named = str(mount.get("type") or named)
    if named not in _HELP:
        raise UsageError(f"`login` does not support auth methods of the type {named}; use the HTTP API")
    call.out(f"Usage: conclave login -method={named} {_HELP[named]}")
    return EXIT_OK
