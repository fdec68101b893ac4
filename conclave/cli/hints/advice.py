"""The next step after a failed request.

Scripts match the server's error messages, so a message stays unchanged, and advice follows it on stderr. Advice is text to
append: each of its lines starts with a line end, and "" means that there is none.

Some advice needs a *probe*: a further request, for example for the token's capabilities (`probes.py`). Most requests count
against a token's use limit, so such a probe is only sent if the token is known to have no limit. Without the probe's result,
the advice is more general.
"""

import os
import re
import shlex
from collections.abc import Iterable
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from conclave.cli.flags import DURATION_ADVICE
from conclave.cli.hints.probes import Probe
from conclave.client.dry_run import capabilities_for
from conclave.client.errors import NO_NAMESPACE, Attempt, CommandError, NoResponse, Rejected, ServerError
from conclave.client.named_servers import LOGIN_METHODS, NamedServers, login_words
from conclave.client.settings import Settings
from conclave.client.spelling import did_you_mean, nearest
from conclave.formats.text import TextError, variable

FIELDS_MAX: Final = 100
"""Limit of the unknown fields for which a similar name is searched."""
_PREFLIGHT: Final = "sys/internal/ui/mounts"
"""The route at which kv commands look up the mount of a path, before their actual request."""
_LOGIN: Final = re.compile(r"(auth/.+?/)(login|oidc/auth_url)(/.*)?")
_NEEDS_OBJECT: Final = re.compile(r""""(\w+)": '' expected type 'map\[string]interface""")
"""Matches the server's error for a field that needs a JSON object, and captures the field's name."""
_UNKNOWN_TYPE: Final = re.compile(r"plugin not found in the catalog: (\S+)$")
_EXPIRED: Final = (
    "\nIf this machine's clock is right, the certificate of the server or of its CA has expired. "
    "An operator must renew it (tls_cert_file), and reload the server (SIGHUP)."
)
_REFUSED: Final = (
    "\nThe token cannot be used now. Ask an administrator whether your account is disabled. "
    "Otherwise, the token is bound to other addresses, or belongs to another or a sealed namespace."
)
_EXPLAIN: Final = "An administrator can find the rule with `conclave policy explain`."
_PLAIN_DENIAL: Final = re.compile(r"(permission denied|invalid token|missing client token)$|preflight capability")
"""Matches the denials that give no detailed reason, so that probes have to find one."""


def advice_for(error: CommandError) -> str:
    """Return the next step after an error, or after the one that caused it."""
    if not isinstance(error, ServerError) or error.attempt is None:
        return advice_for(error.__cause__) if isinstance(error.__cause__, ServerError) else ""
    if isinstance(error, NoResponse):
        return _after_no_response(error, error.attempt.settings)
    return _after_rejection(error, error.attempt) if isinstance(error, Rejected) else ""


def mount_advice(settings: Settings, path: str) -> str:
    """Return advice if a path has no mount, or its namespace does not exist."""
    probe = Probe(settings)
    try:
        _ = probe.mounts  # This sends a request. The probe keeps the result.
    except CommandError as error:
        return _unknown_namespace(settings) if NO_NAMESPACE in str(error) else ""
    return _unmounted(probe, path)


def field_advice(settings: Settings, path: str, typed: Iterable[str]) -> str:
    """Return advice for each typed name that is no field of a path, but is similar to one.

    A name without a similar field is not repeated, because it may be a part of a secret.
    """
    probe = Probe(settings)
    with suppress(CommandError):
        if settings.token and probe.has_unlimited_uses:
            known = probe.fields(path)
            meant = {name: nearest(name, known) for name in sorted(set(typed) - known)[:FIELDS_MAX]}
            return "".join(
                f'\nThere is no field "{name}". Did you mean "{near}"?' for name, near in meant.items() if near
            )
    return ""


def login_arguments(settings: Settings) -> list[str]:
    """Return the arguments to suggest for `conclave login`; none if they are unknown.

    For a server from `conclave servers add`, they are those of the last login. Failing that, they select the auth method for
    people that the server lists without a token, if there is exactly one.
    """
    with suppress(CommandError, TextError, OSError):
        if settings.server:
            last_arguments = NamedServers(os.environ).last_login(settings.server)
            if last_arguments:
                return last_arguments
        mounts = Probe(settings._replace(token="")).mounts
        methods = [(each["type"], path) for path, each in mounts.items() if each.get("type") in LOGIN_METHODS]
        if len(methods) == 1:
            method_type, path = methods[0]
            return login_words(method_type, path[len("auth/") : -len("/")])
    return []


def _after_no_response(error: NoResponse, settings: Settings) -> str:
    if "HTTP response to HTTPS client" in error.reason:
        plain = settings.shown_address.replace("https:", "http:", 1)
        return f"\nThis server has no TLS. Use the address {plain} only if you expect that: it encrypts nothing."
    if "failed to verify certificate" in error.reason:
        if "mismatch" in error.reason:
            return "\nUse an address that the server's certificate names, or give such a name with -tls-server-name."
        if "expired" in error.reason:
            return _EXPIRED
        if "not yet valid" in error.reason:
            return "\nCheck this machine's clock, and the dates of the server's certificate."
        lasting = "`conclave servers add`" if settings.server else "VAULT_CACERT"
        return f"\nGive the certificate of the server's CA with -ca-cert, or with {lasting}."
    is_connect_failure = error.reason.startswith("dial ")  # Go's word, as in "dial tcp: lookup …: no such host"
    if not is_connect_failure:
        return "\nRenew your client certificate, or that of its CA." if "expired certificate" in error.reason else ""
    if settings.address == Settings().address and not settings.server:
        return "\nThis is the default address. Set VAULT_ADDR, or name your server with `conclave servers add`."
    return f"\nCheck that {settings.destination} is the right server, and that it runs."


def _after_rejection(error: Rejected, attempt: Attempt) -> str:
    settings = attempt.settings
    cause = error.cause
    if _PLAIN_DENIAL.search(cause):
        return _after_denial(attempt)
    if "a rule for another route" in cause:
        return f"\nA policy grants {attempt.path}, but another rule restricts it. {_EXPLAIN}"
    if error.status == HTTPStatus.SERVICE_UNAVAILABLE and "Vault is sealed" in cause:
        return f"\n{_command(settings, 'status')} shows whether it waits for `operator init` or `operator unseal`."
    if "HTTP request to an HTTPS server" in str(error):
        return f"\nThis server needs TLS. Use the address {settings.shown_address.replace('http:', 'https:', 1)}."
    if NO_NAMESPACE in cause:
        return _unknown_namespace(settings)
    if attempt.path.startswith(("sys/auth/", "sys/mounts/")) and (found := _UNKNOWN_TYPE.search(cause)):
        return _unknown_type(settings, "auth" if attempt.path.startswith("sys/auth/") else "secret", found[1])
    if "no handler for route" in cause:
        return mount_advice(settings, attempt.path)
    if cause.endswith(("unsupported path", "unsupported operation")):
        with suppress(CommandError):
            if mount := Probe(settings).mount_of(attempt.path):
                return f"\n{_command(settings, 'path-help', mount)} lists the paths of this mount."
    return _after_wrong_field(cause, attempt)


def _after_wrong_field(cause: str, attempt: Attempt) -> str:
    if " in duration " in cause or "invalid duration" in cause:
        return DURATION_ADVICE
    if found := _NEEDS_OBJECT.search(cause):
        return (
            f"\nK=V cannot express an object. Give {_command(attempt.settings, 'write', attempt.path, '-')} the fields "
            f'as JSON on standard input: {{"{found[1]}": {{"KEY": "VALUE"}}}}'
        )
    if "not applicable to seal type" in cause:
        if "recovery_" in cause:
            return "\nThis server has no automatic unseal. Use -key-shares and -key-threshold."
        return "\nThis server unseals itself, so it has recovery keys. Use -recovery-shares and -recovery-threshold."
    return ""


def _unknown_namespace(settings: Settings) -> str:
    if not settings.namespace:
        return ""
    parent = settings._replace(namespace=settings.namespace.strip("/").rpartition("/")[0] + "/")
    return f"\nThere is no namespace {settings.namespace}. {_command(parent, 'namespace list')} shows the names."


def _unknown_type(settings: Settings, kind: str, typed: str) -> str:
    probe = Probe(settings)
    with suppress(CommandError):
        if probe.has_unlimited_uses:
            catalog = probe.client.fetch("GET", "sys/plugins/catalog").get("data") or {}
            types = catalog.get(kind) or []
            if "2" in typed:  # A word like "kv2" asks for version 2.
                types = ["kv-v2" if each == "kv" else each for each in types]
            if suggestion := did_you_mean(typed, types):
                return suggestion
    return f"\n{_command(settings, 'plugin list')} shows the types of engines and auth methods."


def _after_denial(attempt: Attempt) -> str:
    settings = attempt.settings
    path = attempt.path
    if login := _LOGIN.fullmatch(path):
        return (
            f"\nCheck the credentials, and that {settings.destination} has this auth method at {login[1]}. "
            "If both are right, ask an administrator whether the account is locked or disabled."
        )
    if not settings.token:
        return f"\nYou have no token for {settings.destination}. {_log_in(settings)}"
    probe = Probe(settings)
    try:
        _ = probe.mounts  # This sends a request that every usable token may make.
    except CommandError as error:
        if isinstance(error, Rejected) and error.status == HTTPStatus.FORBIDDEN:
            # Even the list of mounts is denied, so the token itself is the problem. Conclave says "invalid token" if it is
            # unknown or has expired. OpenBao has the same words for all causes.
            if "invalid token" not in error.cause and probe.is_conclave():
                return _REFUSED
            name, token = variable(os.environ, "BAO_TOKEN", "VAULT_TOKEN")
            log_in = _log_in(settings)
            if token == settings.token:  # The variable would hide the token of the next login.
                log_in = f"It comes from {name}; unset that. {log_in}"
            return f"\nThe token has expired, or is not valid at {settings.destination}. {log_in}"
    if path.startswith(_PREFLIGHT):
        return _unmounted(probe, path.removeprefix(_PREFLIGHT).lstrip("/"))
    if path.startswith("auth/") and path.endswith("/change-password"):
        return (
            "\nThis needs the token of your own login. A policy can deny it, and wrong passwords lock it for a while."
        )
    missing = _missing_capability(probe, attempt)
    password_path = probe.password_path() if path.startswith("auth/") else ""
    is_in_own_auth_method = bool(password_path) and path.startswith(password_path.removesuffix("change-password"))
    if is_in_own_auth_method:
        return f"{missing}\nTo change your own password, use {_command(settings, 'change-password')}."
    return missing + _unmounted(probe, path)


def _log_in(settings: Settings) -> str:
    arguments = login_arguments(settings)
    other = "" if arguments else "; add -method=userpass, ldap or oidc to use an account"
    return f"Log in with {_command(settings, 'login', *arguments)}{other}."


def _unmounted(probe: Probe, path: str) -> str:
    """Return advice if the token sees no mount at a path. The mount may be missing, or hidden from this token."""
    with suppress(CommandError):
        if not path.startswith(("sys/", "identity/", "auth/token/", "cubbyhole/")) and not probe.reaches(path):
            is_auth = path.startswith("auth/")
            mount_segments = 2 if is_auth else 1  # "auth/userpass/" or "secret/"
            typed = "/".join(path.split("/")[:mount_segments]) + "/"
            of_same_kind = sorted(each for each in probe.mounts if each.startswith("auth/") == is_auth)
            advice = did_you_mean(typed, of_same_kind)
            if of_same_kind and not advice:
                advice = f" It can use: {', '.join(of_same_kind[:10])}"
            return f"\nNothing is mounted at {typed} that this token can use.{advice}"
    return ""


def _missing_capability(probe: Probe, attempt: Attempt) -> str:
    needed = capabilities_for(attempt.method, attempt.path, attempt.url)
    is_listing = needed[0] in ("list", "scan")
    path = f"{attempt.path}/" if is_listing else attempt.path
    with suppress(CommandError):
        if probe.has_unlimited_uses:
            held = probe.capabilities(path)
            if "root" in held:
                return ""
            if missing := [each for each in needed if each not in held]:
                return f"\nThe token lacks the capability {_listed(missing)} at {path}. Ask an administrator for it."
            return (
                f"\nThe token has {_listed(needed)} at {path}, so the request fails on another condition, such as "
                f'"sudo" or a rule about parameters. {_EXPLAIN}'
            )
    shown = _command(attempt.settings, "token capabilities", path)
    return f"\nThis needs the capability {_listed(needed)} at {path}. {shown} shows what the token has."


def _listed(capabilities: list[str]) -> str:
    # A write needs only one of "create" and "update", depending on whether its object exists.
    return " and ".join(f'"{each}"' for each in capabilities).replace('"create" and "update"', '"create" or "update"')


def _command(settings: Settings, name: str, *arguments: str) -> str:
    """Return a command that reaches the same server, whatever the environment says."""
    flags = [f"-server={settings.server}" if settings.server else f"-address={settings.shown_address}"]
    if settings.namespace:
        flags.append(f"-namespace={settings.namespace}")
    return f"`conclave {name} {shlex.join([*flags, *arguments])}`"
