"""Random roles, each with a request that is close to the border of what the role allows."""

import re
from collections.abc import Sequence
from ipaddress import ip_address
from random import Random
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from tests.engines.pki.world import csr

UPN: Final = "1.3.6.1.4.1.311.20.2.3"
_DOMAINS: Final = ["example.com"] * 4 + [
    "a.example.com",
    "Example.ORG",
    "example.net.",
    "*.example.com",
    "ftp*.example.org",
    "xn--bcher-kva.example",
    "bücher.example",
    "key.test",
    "*@example.com",
    "10.0.0.1",
]
_FOREIGN: Final = [
    "evil.test",
    "localhost",
    "localdomain",
    "com",
    "10.0.0.1",
    "::1",
    "*",
    "example.com.evil.test",
    "\u212aey.test",
]
_PREFIXES: Final = (
    ["", "www."] * 20
    + [
        "a.b.",
        "*.",
        "*.",
        "w*.",
        "*w.",
        "w-*.",
        "**.",
        "a.*.",
        "*.*.",
        "evil",
        ".",
        "-a.",
        "_srv.",
        "münchen.",
        "MÜNCHEN.",
        "xn--mnchen-3ya.",
        "ada@",
        "ada@mail.",
        "ada@*.",
        "a@b@",
        "@",
        "ü@",
        "evil.test\x00.",
        "evil.test/",
    ]
    + ["a b.", "a" * 64 + "."]
)
_ADDRESSES: Final = ("10.0.0.1", "10.255.0.9", "11.0.0.1", "::1", "fd00::7", "::ffff:10.0.0.1", "::ffff:11.0.0.1")
_URIS: Final = ("spiffe://prod/web", "spiffe://prod/a/b", "spiffe://prod.evil/web", "SPIFFE://prod/web", "urn:x:1")
_OTHERS: Final = ((UPN, "ada@example.com"), (UPN, "ada@evil.test"), ("1.2.3.4", "ada@example.com"))
_FLAGS: Final = {
    "allow_bare_domains": 0.7,
    "allow_subdomains": 0.7,
    "allow_glob_domains": 0.4,
    "allow_wildcard_certificates": 0.6,
    "allow_localhost": 0.5,
    "allow_any_name": 0.12,
    "enforce_hostnames": 0.7,
    "allow_ip_sans": 0.7,
    "require_cn": 0.5,
    "use_csr_common_name": 0.7,
    "use_csr_sans": 0.7,
    "server_flag": 0.5,
    "client_flag": 0.5,
    "code_signing_flag": 0.2,
    "email_protection_flag": 0.2,
    "basic_constraints_valid_for_non_ca": 0.3,
}
"""The probability that each is set."""


class Case(NamedTuple):
    role: dict[str, Any]
    operation: str
    fields: dict[str, Any]
    names: list[str]  # the common names, host names and email addresses in the fields and the CSR


def case(seed: int) -> Case:
    random = Random(seed)
    names: list[str] = []
    role = _role(random)

    def name() -> str:
        names.append(_name(random, role["allowed_domains"]))
        return names[-1]

    fields = {
        "common_name": name() if random.random() < 0.9 else "",
        "alt_names": ",".join(name() for _ in range(random.choice((0, 0, 0, 1, 2)))),
        "ip_sans": _seldom(random, (*_ADDRESSES, "10.0.0", "010.0.0.1", "fd00::7%eth0")),
        "uri_sans": _seldom(random, _URIS),
        "other_sans": [f"{oid};UTF8:{value}" for oid, value in _seldom(random, _OTHERS)],
        "serial_number": "".join(_seldom(random, ("dev-1", "prod-1"))),
        "user_ids": _seldom(random, ("ada", "admin", "bob")),
        "exclude_cn_from_sans": random.random() < 0.2,
    }
    if random.random() < 0.6:
        return Case(role, "issue", fields, names)
    request = _csr(random, name(), [name() for _ in range(random.choice((0, 1, 1, 2)))])
    return Case(role, "sign", fields | {"csr": request}, names)


def _role(random: Random) -> dict[str, Any]:
    return {name: random.random() < share for name, share in _FLAGS.items()} | {
        "key_type": "ec",
        "ttl": "1h",
        "no_store": True,
        "allowed_domains": random.sample(_DOMAINS, random.randint(1, 3)),
        "cn_validations": random.choice([["email", "hostname"]] * 6 + [["hostname"], ["email"], ["disabled"]]),
        "allowed_ip_sans_cidr": random.choice([[], ["10.0.0.0/8"], ["10.0.0.0/24", "fd00::/8"]]),
        "allowed_uri_sans": random.choice([[], ["*"], ["spiffe://prod/*"], ["spiffe://*/web", "urn:x:1"]]),
        "allowed_other_sans": random.choice([[], ["*"], [f"{UPN};UTF8:*"], [f"{UPN};utf8:*@example.com"]]),
        "allowed_serial_numbers": random.choice([[], ["*"], ["*"], ["dev-*"]]),
        "allowed_user_ids": random.choice([[], ["*"], ["ad*"], ["ada", "bob"]]),
        "key_usage": random.sample(["DigitalSignature", "KeyAgreement", "KeyEncipherment"], random.randint(0, 3)),
        "ext_key_usage": _seldom(random, ("TimeStamping", "ServerAuth")),
        "organization": _seldom(random, ("Example Ltd",)),
    }


def _name(random: Random, domains: Sequence[str]) -> str:
    base = random.choice(domains).replace("*", random.choice(("x", "x", "x.y", "*")))
    name = random.choice(_PREFIXES) + (base if random.random() < 0.85 else random.choice(_FOREIGN))
    return random.choice([name] * 20 + [name.upper(), name.lower(), name + ".", name + "x"])


def _seldom(random: Random, values: Sequence[Any]) -> list[Any]:
    return [random.choice(values)] if random.random() < 0.12 else []


def _csr(random: Random, common_name: str, names: Sequence[str]) -> str:
    """Return a request that also asks for an organization, usages and powers that no role gives."""
    attributes = [(NameOID.ORGANIZATION_NAME, "system:masters")]
    attributes += [(NameOID.USER_ID, each) for each in _seldom(random, ("ada", "root"))]
    attributes += [(NameOID.COMMON_NAME, each) for each in (*_seldom(random, ("evil.test",)), common_name[-60:])]
    attributes += [(NameOID.SERIAL_NUMBER, each) for each in _seldom(random, ("dev-1", "prod-1"))]
    alternatives: list[x509.GeneralName] = [
        *(
            x509.RFC822Name(name) if re.fullmatch(r"\w+@[\w.*-]+", name) else x509.DNSName(name)
            for name in names
            if name.isascii()
        ),
        *(x509.IPAddress(ip_address(each)) for each in _seldom(random, _ADDRESSES)),
        *map(x509.UniformResourceIdentifier, _seldom(random, _URIS)),
        *(
            x509.OtherName(x509.ObjectIdentifier(oid), bytes([12, len(value)]) + value.encode())
            for oid, value in _seldom(random, _OTHERS)
        ),
        *(x509.DirectoryName(x509.Name.from_rfc4514_string(each)) for each in _seldom(random, ("CN=admin",))),
    ]
    return csr(
        x509.Name([x509.NameAttribute(oid, value) for oid, value in attributes]),
        *([x509.SubjectAlternativeName(alternatives)] if alternatives else []),
        *_seldom(random, (x509.BasicConstraints(ca=True, path_length=None),)),
        *_seldom(random, (x509.ExtendedKeyUsage([ExtendedKeyUsageOID.OCSP_SIGNING]),)),
        *_seldom(random, (x509.KeyUsage(*[True] * 9),)),
    )
