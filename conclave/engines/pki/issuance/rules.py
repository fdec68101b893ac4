"""Decides whether a role allows the names and the key of a request.

The checks see each name in the form that goes into the certificate. Source: the parameters of roles on Vault's page "PKI
secrets engine (API)". `tests/engines/pki/differences.md` lists where a real server decides differently.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from conclave.engines.pki.encoding.algorithms import RSA_BITS, KeyKind
from conclave.engines.pki.encoding.names import HOST_CHARACTERS_MAX, Names, folded, host_name, other_name
from conclave.engines.pki.issuance.roles import Domains, Role
from conclave.sdk import InvalidRequest, MountContext
from conclave.sdk.fields import cidrs
from conclave.sdk.fields.role_templates import RoleTemplates
from conclave.sdk.formats import matches_glob

GLOB_STEPS_MAX: Final = 75_000
"""The work of all comparisons in one request, about 15 ms: enough for 256 usual names and 256 usual globs.
Comparisons run on the event loop, so a request with many long names would otherwise delay all others. A step is a unit of
estimated work here, not an atomic step: looking at one pattern costs 1, and a full match costs more (`_matches`)."""
_STEPS_PER_MATCH: Final = 8
_STEPS_PER_STAR: Final = 2
_CHARACTER_PAIRS_PER_STEP: Final = 256
_LOCAL: Final = frozenset({"localhost", "localdomain"})
_WILDCARD_LABEL: Final = re.compile(
    r"""
    (?: (?!-) [a-z0-9-]+ (?<!-) )?  # an optional text that neither starts nor ends with a dash
    \*
    (?: (?!-) [a-z0-9-]+ (?<!-) )?  # the same after the star
    """,
    re.VERBOSE,
)
"""A label with one star, such as "*", "db*" or "a*z"."""


class _Shape(NamedTuple):
    """The fixed start and end of a glob, which rule out most names, and its number of stars."""

    start: str
    end: str
    stars: int


class NameRules:
    """The rules of a role for the client of one request."""

    def __init__(self, ctx: MountContext, role: Role) -> None:
        self._ctx = ctx
        self._role = role
        self._steps = 0
        self._shapes: dict[str, _Shape] = {}  # by pattern
        self._domains = [role.domains]  # the fixed `allowed_domains`, and then those whose templates are filled in
        if role.domain_templates:
            self._domains.append(Domains.of(self._filled("allowed_domains", role.domain_templates)))
        # The role allows these names besides its domains.
        self._extra_names = _LOCAL if role.allow_localhost else frozenset()
        if role.allow_token_displayname and ctx.token is not None and ctx.token.display_name:
            self._extra_names |= {folded(ctx.token.display_name)}

    def check(self, names: Names, source: str = "the API") -> None:
        """Reject the first name that the role forbids; `source` is the origin of the alternative names, for messages."""
        role = self._role
        names.check_form()
        if names.common_name and not self._allows_common_name(names.common_name):
            raise _forbidden(f"common name {names.common_name}")
        if names.serial_number and not self._matches(role.allowed_serial_numbers, names.serial_number):
            raise _forbidden(f"serial_number {names.serial_number}")
        for host in dict.fromkeys(names.hosts):
            # The common name is usually a host name, too, and has passed above unless its validation is disabled.
            is_checked = host and host == names.common_name and "disabled" not in role.cn_validations
            if "@" in host or not (is_checked or self.allows_name(host)):
                raise _forbidden(f"subject alternate name {host}")
        for email in names.emails:
            if "@" not in email or not self.allows_name(email):
                raise _forbidden(f"email address {email}")
        if names.user_ids:
            self._check_user_ids(names.user_ids)
        if names.others:
            self._check_others(names.others)
        if names.addresses:
            self._check_addresses(map(str, names.addresses), source)
        if names.uris:
            self._check_uris(names.uris, source)

    def allows_name(self, name: str) -> bool:
        """Whether the role allows a host name, a wildcard or an email address."""
        role = self._role
        name = folded(name)
        mailbox, at, host = name.rpartition("@")  # Without "@", `host` is the whole name.
        is_wildcard_email = bool(at) and "*" in host
        if "@" in mailbox or not host or is_wildcard_email:
            return False
        if not self._is_well_formed(host):
            return False
        if role.allow_any_name:
            return True
        if len(host) > HOST_CHARACTERS_MAX:
            return False
        parents = _parents(host) if role.allow_subdomains else []
        if not self._extra_names.isdisjoint((name, host, *parents)):
            return True
        # If the role has the domain "example.com", `allow_subdomains` admits "db.example.com", because one of its parents is
        # that domain. "example.com" itself needs `allow_bare_domains`.
        candidates = [name, host, *parents] if role.allow_bare_domains else parents
        for domains in self._domains:
            if not domains.names.isdisjoint(candidates):
                return True
            if role.allow_glob_domains and self._matches_name(domains.globs, name):
                return True
        return False

    def allows_address(self, address: str) -> bool:
        """Whether the role allows an IP address."""
        return self._role.allow_ip_sans and cidrs.contains(self._role.allowed_ip_sans_cidr, address)

    def _is_well_formed(self, host: str) -> bool:
        role = self._role
        if "*" not in host:
            return not role.enforce_hostnames or bool(host_name(host))
        if not role.allow_wildcard_certificates:
            return False
        # A wildcard has one star, in its first label (RFC 6125, section 6.4.3).
        first_label, dot, parent = host.partition(".")
        if first_label.count("*") != 1 or "*" in parent:
            return False
        if not role.enforce_hostnames:
            return True
        if not _WILDCARD_LABEL.fullmatch(first_label):
            return False
        return not dot or bool(host_name(parent))

    def _allows_common_name(self, name: str) -> bool:
        validations = self._role.cn_validations
        if "disabled" in validations:
            return True
        kind = "email" if "@" in name else "hostname"
        return kind in validations and self.allows_name(name)

    def _check_user_ids(self, user_ids: Iterable[str]) -> None:
        exact = set(map(folded, self._role.allowed_user_ids))
        for user_id in user_ids:
            if folded(user_id) not in exact and not self._matches(self._role.allowed_user_ids, user_id):
                raise _forbidden(f"user_id {user_id} is")

    def _check_others(self, others: Iterable[tuple[str, str]]) -> None:
        if self._role.allowed_other_sans == ["*"]:
            return
        allowed = [other_name(pattern) for pattern in self._role.allowed_other_sans]
        for oid, value in others:
            patterns = [pattern for each, pattern in allowed if each == oid]
            if not patterns:
                raise _forbidden(f"other SAN OID {oid}")
            if not self._matches(patterns, value):
                raise InvalidRequest(f"other SAN {value} not allowed for OID {oid} by this role")

    def _check_addresses(self, addresses: Iterable[str], source: str) -> None:
        if not self._role.allow_ip_sans:
            raise InvalidRequest(
                f"IP Subject Alternative Names are not allowed in this role, but was provided via {source}"
            )
        for address in addresses:
            if not self.allows_address(address):
                raise InvalidRequest(
                    f'the IP address "{address}" is not allowed in this role; '
                    "allow_ip_sans applies only to the ranges in allowed_ip_sans_cidr"
                )

    def _check_uris(self, uris: Iterable[str], source: str) -> None:
        patterns = self._role.allowed_uri_sans
        if not patterns:
            raise InvalidRequest(
                f"URI Subject Alternative Names are not allowed in this role, but were provided via {source}"
            )
        if self._role.allowed_uri_sans_template:
            patterns = self._filled("allowed_uri_sans", patterns)
        if not all(self._matches(patterns, uri) for uri in uris):
            raise InvalidRequest(
                f"URI Subject Alternative Names were provided via {source} which are not valid for this role"
            )

    def _matches_name(self, globs: Sequence[str], name: str) -> bool:
        """Like `_matches`, for a host name that may end in a dot.

        "db." is the host "db", so the glob "db.*" must not allow it. Such a name is therefore compared without its dot, and
        only with the globs that could match that dot: those that end in a dot or a star.
        """
        if name.endswith("."):
            globs = [each.removesuffix(".") for each in globs if each.endswith((".", "*"))]
            name = name[:-1]
        return self._matches(globs, name)

    def _matches(self, patterns: Sequence[str], text: str) -> bool:
        """Tell whether a text fits any of the globs; raise `InvalidRequest` once the request exceeds `GLOB_STEPS_MAX`."""
        if text in patterns:
            return True
        self._spend(len(patterns))
        for pattern in patterns:
            shape = self._shapes.get(pattern)
            if shape is None:
                shape = self._shapes[pattern] = _shape(pattern)
            if shape.stars and text.endswith(shape.end) and text.startswith(shape.start):
                comparing_steps = len(pattern) * len(text) // _CHARACTER_PAIRS_PER_STEP
                self._spend(_STEPS_PER_MATCH + _STEPS_PER_STAR * shape.stars + comparing_steps)
                if matches_glob(pattern, text):
                    return True
        return False

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > GLOB_STEPS_MAX:
            raise InvalidRequest("the names take too long to compare with the role's globs; use fewer or shorter ones")

    def _filled(self, field: str, patterns: Sequence[str]) -> list[str]:
        """Return patterns with the client's identity in their templates; one without a value allows nothing."""
        accepts_globs = self._role.allow_globs_in_identity_templates
        templates = RoleTemplates(self._ctx, field)
        usable = []
        for pattern in patterns:
            filled = templates.fill(pattern)
            if not filled:
                continue
            # A star in a value of the identity would act as a glob, and so allow further names.
            if accepts_globs or filled.count("*") == pattern.count("*"):
                usable.append(filled)
        return usable


def check_key(role: Role, kind: KeyKind) -> None:
    """Reject the key of a signing request if it has another type than the role's, or is smaller."""
    if role.key_type not in ("any", kind.type):
        raise InvalidRequest(f"role requires keys of type {role.key_type}")
    if role.key_type in ("rsa", "ec", "mldsa") and kind.bits < role.key_bits:
        raise InvalidRequest(f"role requires a minimum of a {role.key_bits}-bit key, but CSR's key is {kind.bits} bits")
    # The smallest supported size also applies to a role of type "any".
    if kind.type == "rsa" and kind.bits < RSA_BITS[0]:
        raise InvalidRequest("RSA keys < 2048 bits are unsafe and not supported")


def _parents(host: str) -> list[str]:
    """Return the domains above a host: "example.com" and "com" for "db.example.com". Each keeps the host's final dot."""
    parents = []
    while "." in host[:-1]:
        host = host.partition(".")[2]
        parents.append(host)
    return parents


def _shape(pattern: str) -> _Shape:
    return _Shape(start=pattern.partition("*")[0], end=pattern.rpartition("*")[2], stars=pattern.count("*"))


def _forbidden(name: str) -> InvalidRequest:
    return InvalidRequest(f"{name} not allowed by this role")
