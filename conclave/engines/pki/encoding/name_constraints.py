"""Decides whether the name constraints of an authority allow the names of a certificate. Pure.

As in Vault, a domain includes its subdomains, also in email addresses and URIs; with a leading dot, it has only the
subdomains. As in OpenSSL, a common name counts as a host name if it looks like one and the certificate has no other host
name. A name with a final dot matches nothing, and is rejected.

A constraint names a *subtree*: a domain, a mailbox, an address range, or the start of a directory name. Comparing each name
with each subtree would be slow if there are many of both. So each subtree has one *key* (`_key`), and a name yields the keys
of all subtrees that could contain it (`_enclosing`). A name is within the subtrees if the two sets of keys intersect:

    permitted subtrees    {"example.com", ".example.org"}
    www.example.com       {"www.example.com", "example.com", ".example.com", "com", ".com", "", "."}    permitted
    example.org           {"example.org", "org", ".org", "", "."}                                       not permitted

So a check takes a few lookups for each part of a name, whatever the number of constraints.

Source: RFC 5280, section 4.2.1.10.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.x509.oid import NameOID

from conclave.engines.pki.encoding import der
from conclave.engines.pki.encoding.extensions import Extension
from conclave.engines.pki.encoding.names import HOST_CHARACTERS_MAX, folded, host_name
from conclave.sdk import InvalidRequest

DNS = "DNS name"
EMAIL = "email address"
URI = "URI"
ADDRESS = "IP address"
DIRECTORY = "directory name"
LOOKUPS_MAX: Final = 30_000
"""For one certificate: about 15 ms. 256 usual names take 3,000 for each authority with constraints."""
_LOOKUPS_PER_NAME: Final = 4
"""The budget's charge for each name, because its kind is looked up even if no constraint applies to it."""
_LOOKUPS_PER_DIRECTORY_KEY: Final = 10
"""The budget's charge for a key of a directory name, which takes sorting and a hash. Other keys count as one lookup."""
_USER_PRINCIPAL_NAME: Final = x509.ObjectIdentifier("1.3.6.1.4.1.311.20.2.3")


class _Subtrees(NamedTuple):
    """The permitted or the excluded subtrees."""

    by_kind: dict[str, set[Hashable]]  # their keys, by the kind of name, such as `DNS`
    prefix_lengths: set[int]  # of its address ranges
    host_parents: set[str]  # "example.com" for the subtree "admin.example.com"; see `_covers_excluded_host`

    @classmethod
    def of(cls, bases: Iterable[x509.GeneralName] | None) -> _Subtrees:
        subtrees = cls({}, set(), set())
        for base in bases or ():
            subtrees.by_kind.setdefault(_kind(base), set()).add(_key(base))
            if isinstance(base.value, IPv4Network | IPv6Network):
                subtrees.prefix_lengths.add(base.value.prefixlen)
            elif isinstance(base, x509.DNSName) and not base.value.startswith("."):
                subtrees.host_parents.add(folded(base.value).partition(".")[2])
        return subtrees


class Budget:
    """The lookups that are left for one certificate."""

    def __init__(self) -> None:
        self._lookups_left = LOOKUPS_MAX

    def spend(self, count: int) -> None:
        """Reject the certificate if it needs too many."""
        self._lookups_left -= count
        if self._lookups_left < 0:
            raise InvalidRequest("the certificate has too many names to check them against the name constraints")


class Constraints:
    """The name constraints of one authority's certificate."""

    def __init__(self, extension: x509.NameConstraints) -> None:
        self._permitted = _Subtrees.of(extension.permitted_subtrees)
        self._excluded = _Subtrees.of(map(_without_final_dot, extension.excluded_subtrees or ()))
        self._prefix_lengths = self._permitted.prefix_lengths | self._excluded.prefix_lengths

    def violation(self, names: Sequence[x509.GeneralName], budget: Budget) -> str:
        """Return why the first forbidden name is forbidden; empty if all are allowed."""
        budget.spend(_LOOKUPS_PER_NAME * len(names))
        for name in names:
            kind = _kind(name)
            permitted = self._permitted.by_kind.get(kind)
            excluded = self._excluded.by_kind.get(kind)
            if permitted is None and excluded is None:
                continue
            keys = _enclosing(name, self._prefix_lengths)
            lookups_per_key = _LOOKUPS_PER_DIRECTORY_KEY if kind == DIRECTORY else 1
            budget.spend(len(keys) * lookups_per_key)
            if not keys:
                return f"{_shown(name)} cannot be matched against constraints"
            if excluded and (not excluded.isdisjoint(keys) or self._covers_excluded_host(name)):
                return f"{_shown(name)} is excluded by a constraint"
            if permitted and permitted.isdisjoint(keys):
                return f"{_shown(name)} is not permitted by any constraint"
        return ""

    def _covers_excluded_host(self, name: x509.GeneralName) -> bool:
        """Tell whether a wildcard stands for an excluded host, as `*.example.com` does for `admin.example.com`.

        The keys miss this case, because the wildcard is not within the excluded subtree.
        """
        if not isinstance(name, x509.DNSName):
            return False
        label, _, parent = folded(name.value).partition(".")
        return "*" in label and parent in self._excluded.host_parents


def constrained_names(subject: x509.Name, extensions: Iterable[Extension]) -> list[x509.GeneralName]:
    """Return all names of a certificate to which constraints apply."""
    names: list[x509.GeneralName] = []
    for each in extensions:
        if isinstance(each.value, x509.SubjectAlternativeName):
            names += each.value
    if not any(isinstance(name, x509.DNSName) for name in names):
        for common_name in subject.get_attributes_for_oid(NameOID.COMMON_NAME):
            host = _common_host(str(common_name.value))
            has_several_labels = "." in host.removesuffix(".")
            if has_several_labels and not _is_address(host):
                names.append(x509.DNSName(host))
    emails = subject.get_attributes_for_oid(NameOID.EMAIL_ADDRESS)
    # The public constructor rejects malformed addresses; here they must count as names that match nothing.
    names += [x509.RFC822Name._init_without_validation(str(each.value)) for each in emails]  # noqa: SLF001
    if subject.rdns:
        names.append(x509.DirectoryName(subject))
    return names


def _common_host(name: str) -> str:
    """Return the host in a common name, or "". OpenSSL also matches a partial wildcard, which counts as a whole one."""
    label, _, parent = name.partition(".")
    return host_name(f"*.{parent}" if "*" in label and " " not in label else name)


def _kind(name: x509.GeneralName) -> str:
    if isinstance(name, x509.OtherName):
        return f"other name {name.type_id.dotted_string}"
    return _KINDS.get(type(name), "registered id")


_KINDS: Final[dict[type, str]] = {
    x509.DNSName: DNS,
    x509.RFC822Name: EMAIL,
    x509.UniformResourceIdentifier: URI,
    x509.IPAddress: ADDRESS,
    x509.DirectoryName: DIRECTORY,
}


def _without_final_dot(base: x509.GeneralName) -> x509.GeneralName:
    """Return an excluded subtree in a form that names can match."""
    if isinstance(base, x509.DNSName | x509.RFC822Name | x509.UniformResourceIdentifier):
        return base._init_without_validation(base.value.removesuffix("."))  # noqa: SLF001  # it may be malformed
    return base


def _value(name: x509.GeneralName) -> object:
    """Return the value of a name. A user principal name, "ada@example.com", is decoded, and matched as an email address."""
    if isinstance(name, x509.OtherName) and name.type_id == _USER_PRINCIPAL_NAME:
        with suppress(InvalidRequest):
            return der.read_text(name.value)
    return name.value


def _key(base: x509.GeneralName) -> Hashable:
    """Return the form in which a subtree is looked up."""
    value = _value(base)
    if isinstance(value, str):
        mailbox, _, host = value.rpartition("@")
        return (mailbox, folded(host)) if mailbox else folded(host)
    if isinstance(value, IPv4Network | IPv6Network):
        prefix = int(value.network_address) >> (value.max_prefixlen - value.prefixlen)
        return value.version, value.prefixlen, prefix
    if isinstance(value, x509.Name):
        return _directory_keys(value)[-1]  # The last key stands for the whole name.
    return value


def _enclosing(name: x509.GeneralName, prefix_lengths: Iterable[int]) -> Sequence[Hashable]:
    """Return the keys of all subtrees that contain a name; none if it is malformed."""
    value = _value(name)
    if isinstance(value, x509.Name):
        return _directory_keys(value)
    if isinstance(name, x509.IPAddress):
        if isinstance(name.value, IPv4Network | IPv6Network):
            return []
        return _networks(name.value, prefix_lengths)
    if not isinstance(value, str):  # A name of an unknown form matches only a subtree with the same value.
        return [value]
    if isinstance(name, x509.DNSName):
        return list(_domains(value))
    if isinstance(name, x509.UniformResourceIdentifier):
        return list(_domains(_host_of(value)))
    mailbox, _, host = value.rpartition("@")  # an email address, or a user principal name
    domains = list(_domains(host))
    if not mailbox or not domains:
        return []
    return [(mailbox, folded(host)), *domains]


def _networks(address: IPv4Address | IPv6Address, prefix_lengths: Iterable[int]) -> list[Hashable]:
    """Return the keys of the ranges with these prefix lengths that contain an address."""
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    address_bits = address.max_prefixlen
    # The length 0 is always included, because a name without any key counts as malformed.
    lengths = {0, *(length for length in prefix_lengths if length <= address_bits)}
    return [(address.version, length, int(address) >> (address_bits - length)) for length in lengths]


def _domains(host: str) -> Iterator[str]:
    """Yield a host and each of its parents, with and without a leading dot. The empty domain contains all."""
    host = folded(host)
    if _is_malformed(host):
        return
    yield host
    while host:
        host = host.partition(".")[2]
        yield from (host, f".{host}")


def _is_malformed(host: str) -> bool:
    if len(host) > HOST_CHARACTERS_MAX:
        return True
    has_empty_label = "" in host.split(".")
    return has_empty_label or not host.isprintable() or " " in host


def _host_of(uri: str) -> str:
    """Return the host name in a URI; empty if it has none, or one that clients could read differently."""
    try:
        host = urlsplit(uri).hostname or ""
    except ValueError:
        return ""
    is_ambiguous = "%" in host or "\\" in uri
    if _is_address(host) or is_ambiguous:
        return ""
    return host


def _is_address(text: str) -> bool:
    could_be_address = ":" in text or text[-1:].isdigit()
    if not could_be_address:
        return False
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def _directory_keys(name: x509.Name) -> list[bytes]:
    """Return a key for each start of a name, the empty one first. Case and repeated spaces do not count."""
    keys = [b""]
    for part in name.rdns:
        attributes = sorted((each.oid.dotted_string, str(each.value).casefold().split()) for each in part)
        keys.append(sha256(keys[-1] + repr(attributes).encode()).digest())
    return keys


def _shown(name: x509.GeneralName) -> str:
    value = _value(name)
    return f'{_kind(name)} "{value.rfc4514_string() if isinstance(value, x509.Name) else value!s}"'
