"""Reads a certificate with asn1crypto, and decides whether a role allows its content. It shares no code with the engine."""

import re
from collections.abc import Iterable
from ipaddress import ip_address, ip_network
from typing import Any, Final

from asn1crypto import pem, x509

type Fact = tuple[str, str]
_HARMLESS: Final = {"key_identifier", "authority_key_identifier"}
_FLAGS: Final = {
    "server_auth": "server_flag",
    "client_auth": "client_flag",
    "code_signing": "code_signing_flag",
    "email_protection": "email_protection_flag",
}


def facts(text: str) -> set[Fact]:
    """Return everything that a certificate says about its holder, as pairs of kind and value."""
    content = x509.Certificate.load(pem.unarmor(text.encode())[2], strict=True)["tbs_certificate"]
    found = {(each["type"].native, each["value"].native) for part in content["subject"].chosen for each in part}
    for extension in content["extensions"]:
        kind, value = extension["extn_id"].native, extension["extn_value"].parsed
        if kind == "subject_alt_name":
            found |= {(name.name, _alternative(name)) for name in value}
        elif kind in ("key_usage", "extended_key_usage"):
            found |= {(kind, usage) for usage in value.native}
        elif kind == "basic_constraints":
            found.add(("ca", str(value["ca"].native)))
        elif kind not in _HARMLESS:
            found.add(("extension", kind))
    return found


def _alternative(name: Any) -> str:
    if name.name == "other_name":
        return f"{name.chosen['type_id'].dotted};{name.chosen['value'].native}"
    return str(
        ip_address(name.chosen.contents) if name.name == "ip_address" else name.chosen.contents.decode("latin-1")
    )


def forbidden(role: dict[str, Any], found: Iterable[Fact]) -> set[Fact]:
    """Return the facts that the role does not allow."""
    return {(kind, value) for kind, value in found if "\0" in value or not _is_allowed(role, kind, value)}


def _is_allowed(role: dict[str, Any], kind: str, value: str) -> bool:
    patterns = {
        "uniform_resource_identifier": role["allowed_uri_sans"],
        "other_name": [re.sub("(?i)utf8:", "", each) for each in role["allowed_other_sans"]],
        "serial_number": role["allowed_serial_numbers"],
        "user_id": role["allowed_user_ids"],
        "organization_name": role["organization"],
        "ca": ["False"],
    }
    match kind:
        case "common_name":
            kinds = role["cn_validations"]
            return kinds == ["disabled"] or (
                ("email" if "@" in value else "hostname") in kinds and _has_name(role, value)
            )
        case "dns_name" | "rfc822_name":
            return value.isascii() and ("@" in value) == (kind == "rfc822_name") and _has_name(role, value)
        case "ip_address":
            ranges = role["allowed_ip_sans_cidr"] or ["0.0.0.0/0", "::/0"]
            return bool(role["allow_ip_sans"]) and any(ip_address(value) in ip_network(each) for each in ranges)
        case "key_usage":
            return value.title().replace("_", "") in role["key_usage"]
        case "extended_key_usage":
            return bool(role.get(_FLAGS.get(value, ""))) or value.title().replace("_", "") in role["ext_key_usage"]
    return any(re.fullmatch(_glob(pattern), value) for pattern in patterns.get(kind, ()))


def _has_name(role: dict[str, Any], name: str) -> bool:
    host = name.rsplit("@", 1)[-1]
    if name.count("@") > 1:
        return False
    if "*" in host and not (role["allow_wildcard_certificates"] and re.fullmatch(r"[^.*@]*\*[^*@]*", name)):
        return False
    labels = host.replace("*", "x").removesuffix(".").split(".")
    if role["enforce_hostnames"] and not all(
        len(each) < 64 and each.replace("-", "").isalnum() and each.strip("-") == each for each in labels
    ):
        return False
    local = ["localhost", "localdomain"] if role["allow_localhost"] else []
    domains = role["allowed_domains"]
    allowed = [".*"] if role["allow_any_name"] else []
    allowed += [f"(.*@)?{re.escape(each)}" for each in local + (domains if role["allow_bare_domains"] else [])]
    allowed += [rf".*\.{re.escape(each)}" for each in local + domains if role["allow_subdomains"]]
    allowed += [_glob(each) for each in domains if "*" in each and role["allow_glob_domains"]]
    return any(re.fullmatch(each, name, re.IGNORECASE | re.ASCII) for each in allowed)


def _glob(pattern: str) -> str:
    return ".*".join(map(re.escape, pattern.split("*")))
