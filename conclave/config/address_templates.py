"""Templates in addresses, such as `{{ GetPrivateIP }}:8200`: all nodes can share one configuration.

The functions are those of go-sockaddr, as in Vault. Each pipeline between double braces is run by `formats/gotemplate`.
A list of addresses starts with a `Get…Interfaces`, passes through `include`, `exclude`, `sort`, `unique`, `offset` and
`limit`, and ends with `attr` or `join`:

    {{ GetPrivateInterfaces | include "network" "10.0.0.0/8" | sort "-address" | attr "address" }}

Unlike in go-sockaddr, a template without a result is an error, because an empty host would mean every interface. Pure, except
for reading this machine's addresses. Source: documentation of go-sockaddr/template.
"""

import re
from collections.abc import Callable, Mapping
from functools import partial
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any, Final

from conclave.config.interfaces import InterfaceAddress, interface_addresses
lazy from conclave.formats import gotemplate

type Found = list[InterfaceAddress]
type Source = Callable[[], Found]

DEPTH_MAX: Final = 16
"""The maximum depth of nested parentheses."""

_TEMPLATE: Final = re.compile(r"\{\{-?(.*?)-?\}\}", re.DOTALL)
_WORD: Final = re.compile(r""""((?:[^"\\]|\\.)*)"|`([^`]*)`|([|()"`])|([^\s|()"`]+)""", re.DOTALL)
"""One word of a pipeline. Its groups: "quoted text", `raw text`, a sign or an unclosed quotation mark, and a bare word."""
_POSITION: Final = re.compile(r"\Atemplate: template[:\d]* (executing .*? at <.*?>: (error calling \w+: )?)?")
"""The position at the start of an error of `gotemplate`. It is cut off: it refers to `_quoted`'s text, not the operator's."""
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_GO_ESCAPES: Final = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n"})

# The special-purpose networks of RFC 6890. Templates call an address in one of them private, and any other public.
_PRIVATE: Final = """
    0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 192.88.99.0/24
    192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 255.255.255.255/32
    ::1/128 ::/128 64:ff9b::/96 ::ffff:0:0/96 100::/64 2001::/16 2002::/16 fc00::/7 fe80::/10
"""
# The networks whose addresses other machines cannot use, such as loopback and link-local. All others are "forwardable".
_NOT_FORWARDED: Final = """
    0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.0.0/24 192.0.2.0/24 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4
    255.255.255.255/32 ::1/128 ::/128 ::ffff:0:0/96 2001:db8::/32 2001:10::/28 fe80::/10
"""


def _networks(text: str) -> tuple[IPv4Network | IPv6Network, ...]:
    return tuple(ip_network(each) for each in text.split())


_FORWARDING_BLACKLIST: Final = _networks(_NOT_FORWARDED)
_RFCS: Final = {
    "1918": _networks("10.0.0.0/8 172.16.0.0/12 192.168.0.0/16"),
    "3927": _networks("169.254.0.0/16"),
    "4193": _networks("fc00::/7"),
    "6598": _networks("100.64.0.0/10"),
    "6890": _networks(_PRIVATE),
}
_FLAGS: Final = {
    "broadcast": "broadcast",
    "loopback": "loopback",
    "multicast": "multicast",
    "point-to-point": "pointopoint",
    "up": "up",
}
"""The names in templates, and psutil's."""


class TemplateError(ValueError):
    """A template cannot be resolved; the message says why."""


def resolve(text: str, source: Source = interface_addresses) -> str:
    """Replace the templates in an address by their results; an address without templates stays unchanged.

    Args:
        text: "{{ GetPrivateIP }}:8200"
        source: returns this machine's addresses.

    Raises:
        TemplateError: it is invalid, or has no result or several.
    """
    if "{{" not in text:
        return text
    return _TEMPLATE.sub(lambda template: _bracketed(_resolved(template[1], source), template), text)


def _bracketed(result: str, template: re.Match[str]) -> str:
    """Return a template's result, with brackets if it is an IPv6 address within other text without brackets."""
    before = template.string[: template.start()]
    after = template.string[template.end() :]
    is_ipv6 = ":" in result
    stands_alone = not before and not after
    has_brackets = before.endswith("[")
    if is_ipv6 and not stands_alone and not has_brackets:
        return f"[{result}]"
    return result


def _resolved(pipeline: str, source: Source) -> str:
    shown = "{{" + pipeline.strip() + "}}"
    try:
        every = source()
        sources = {name: partial(function, every) for name, function in _SOURCES.items()}
        functions: dict[str, Callable[..., Any]] = {**sources, **_FUNCTIONS, "result": _result}
        # The added last step, `_result`, rejects a pipeline that ends with a list of addresses instead of a text.
        result = gotemplate.Template.parse("{{" + _quoted(pipeline) + " | result}}", functions).render(None)
    except OSError as error:
        raise TemplateError(f"{shown}: this machine's addresses cannot be read: {error}") from error
    except (gotemplate.TemplateError, re.error, ValueError) as error:
        raise TemplateError(f"{shown}: {_POSITION.sub('', str(error))}") from None
    if not result.strip():
        raise TemplateError(f"{shown} matches no address of this machine")
    if " " in result.strip():
        raise TemplateError(f"{shown} matches several addresses ({result}) instead of one")
    return result.strip()


def _quoted(pipeline: str) -> str:
    """Rewrite a pipeline for `gotemplate`, with each argument as a Go string: `limit 1` becomes `limit "1"`.

    Unlike in Go, a text needs no quotes here, and within quotes a backslash may escape any character.
    """
    words: list[str] = []
    for quoted, raw, sign, bare in _WORD.findall(pipeline):
        starts_command = not words or words[-1] in ("(", "|")
        is_function = bare != "" and starts_command
        if is_function and bare not in _SOURCES and bare not in _FUNCTIONS:
            raise TemplateError(f"{bare!r} is not one of {', '.join(sorted([*_SOURCES, *_FUNCTIONS]))}")
        if sign in ("|", ")") and starts_command:
            raise TemplateError("the name of a function is missing")
        if words.count("(") - words.count(")") > DEPTH_MAX:
            raise TemplateError("too many parentheses")
        if sign in ('"', "`"):
            raise TemplateError("a quotation mark is not closed")
        if sign:
            words.append(sign)
        elif is_function:
            words.append(bare)
        elif quoted:
            words.append(_go_string(_ESCAPE.sub(r"\1", quoted)))
        else:
            words.append(_go_string(raw or bare))
    return " ".join(words) if words else _go_string("")


def _go_string(text: str) -> str:
    return f'"{text.translate(_GO_ESCAPES)}"'


def _result(value: Found | str) -> str:
    if isinstance(value, list):
        raise TemplateError('this is a list; end it with | attr "address"')
    return value


# -- functions: `every` has this machine's addresses, `found` the piped ones --


def _default_interfaces(every: Found) -> Found:
    return [each for each in every if each.is_default]


def _forwarded(every: Found) -> Found:
    """Return the addresses that other machines may use, that of the default route first."""
    usable = [each for each in every if "up" in each.flags and not _is_in(each, _FORWARDING_BLACKLIST)]
    return _sort("default,type,size", usable)


def _private_interfaces(every: Found) -> Found:
    return [each for each in _forwarded(every) if _is_in(each, _RFCS["6890"])]


def _public_interfaces(every: Found) -> Found:
    return [each for each in _forwarded(every) if not _is_in(each, _RFCS["6890"])]


def _interface_ips(every: Found, name: str) -> str:
    return _join("address", " ", _sort("type,size", _filter("name", name, every)))


def _interface_ip(every: Found, name: str) -> str:
    """Return an interface's first address, preferably one that other machines may use."""
    found = _sort("type,size", _filter("name", name, every))
    found.sort(key=lambda each: _is_in(each, _FORWARDING_BLACKLIST))  # False sorts first.
    return _attribute("address", found)


def _filter(selector: str, value: str, found: Found) -> Found:
    """Return the addresses that match a selector."""
    selector = selector.lower()
    if selector not in _SELECTORS:
        raise TemplateError(f"{selector!r} is not one of {', '.join(_SELECTORS)}")
    fits = _SELECTORS[selector]
    return [each for each in found if fits(each, value)]


def _exclude(selector: str, value: str, found: Found) -> Found:
    excluded = _filter(selector, value, found)
    return [each for each in found if each not in excluded]


def _sort(criteria: str, found: Found) -> Found:
    """Sort by several criteria, the most important first; a minus reverses one."""
    result = list(found)
    for criterion in reversed(criteria.split(",")):  # Sorting is stable, so the last pass has the most weight.
        name = criterion.strip().lstrip("+-")
        if name not in _ORDERS:
            raise TemplateError(f"{name!r} is not one of {', '.join(_ORDERS)}")
        result.sort(key=_ORDERS[name], reverse=criterion.strip().startswith("-"))
    return result


def _unique(name: str, found: Found) -> Found:
    seen: dict[str, InterfaceAddress] = {}
    for each in found:
        seen.setdefault(_attribute(name, [each]), each)
    return list(seen.values())


def _limit(number: str, found: Found) -> Found:
    return found[: max(int(number), 0)]


def _offset(number: str, found: Found) -> Found:
    return found[int(number) :]


def _attribute(name: str, found: Found) -> str:
    return _join(name, " ", found[:1])


def _join(name: str, separator: str, found: Found) -> str:
    if name not in _ATTRIBUTES:
        raise TemplateError(f"{name!r} is not one of {', '.join(_ATTRIBUTES)}")
    return separator.join(_ATTRIBUTES[name](each) for each in found)


def _is_in(each: InterfaceAddress, networks: tuple[IPv4Network | IPv6Network, ...]) -> bool:
    return any(each.address.ip in network for network in networks)


def _has_flag(each: InterfaceAddress, names: str) -> bool:
    """Tell whether an interface has all these flags, or its address all these properties."""
    wanted = set()
    for name in names.lower().split("|"):
        if name == "forwardable":
            if _is_in(each, _FORWARDING_BLACKLIST):
                return False
        elif name == "down":
            if "up" in each.flags:
                return False
        elif name in _FLAGS:
            wanted.add(_FLAGS[name])
        else:
            raise TemplateError(f"{name!r} is not one of forwardable, down, {', '.join(_FLAGS)}")
    return wanted <= each.flags


def _is_of_type(each: InterfaceAddress, names: str) -> bool:
    wanted = names.lower().split("|")
    return "ip" in wanted or f"ipv{each.address.version}" in wanted


def _is_of_rfc(each: InterfaceAddress, names: str) -> bool:
    numbers = [name.strip().lower().removeprefix("rfc") for name in names.split("|")]
    unknown = next((number for number in numbers if number not in _RFCS), None)
    if unknown is not None:
        raise TemplateError(f"RFC {unknown!r} is not one of {', '.join(_RFCS)}")
    return any(_is_in(each, _RFCS[number]) for number in numbers)


# The first argument of `include` and `exclude`. Each test gets an address and the second argument.
_SELECTORS: Final[Mapping[str, Callable[[InterfaceAddress, str], bool]]] = {
    "address": lambda each, value: re.search(value, str(each.address.ip)) is not None,
    "flag": _has_flag,
    "flags": _has_flag,
    "name": lambda each, value: re.search(value, each.name) is not None,
    "network": lambda each, value: _is_in(each, _networks(value.replace("|", " "))),
    "rfc": _is_of_rfc,
    "rfcs": _is_of_rfc,
    "size": lambda each, value: each.address.network.prefixlen == int(value.removeprefix("/")),
    "type": _is_of_type,
}
# The criteria of `sort`, as sort keys. The default route's address, private addresses and large networks come first.
_ORDERS: Final[Mapping[str, Callable[[InterfaceAddress], Any]]] = {
    "address": lambda each: (each.address.version, int(each.address.ip)),
    "default": lambda each: not each.is_default,
    "name": lambda each: each.name,
    "private": lambda each: not _is_in(each, _RFCS["6890"]),
    "size": lambda each: -each.address.network.num_addresses,
    "type": lambda each: each.address.version,
}
# The first argument of `attr`, `join` and `unique`.
_ATTRIBUTES: Final[Mapping[str, Callable[[InterfaceAddress], str]]] = {
    "address": lambda each: str(each.address.ip),
    "host": lambda each: str(each.address.ip),
    "mask_bits": lambda each: str(each.address.network.prefixlen),
    "name": lambda each: each.name,
    "netmask": lambda each: str(each.address.netmask),
    "network": lambda each: str(each.address.network.network_address),
    "size": lambda each: str(each.address.network.num_addresses),
    "string": lambda each: str(each.address),
    "type": lambda each: f"IPv{each.address.version}",
}
# The functions that start a pipeline. `_resolved` binds their first argument to this machine's addresses.
_SOURCES: Final[Mapping[str, Callable[..., Any]]] = {
    "GetAllInterfaces": lambda every: every,
    "GetDefaultInterfaces": _default_interfaces,
    "GetInterfaceIP": _interface_ip,
    "GetInterfaceIPs": _interface_ips,
    "GetPrivateIP": lambda every: _attribute("address", _private_interfaces(every)),
    "GetPrivateIPs": lambda every: _join("address", " ", _private_interfaces(every)),
    "GetPrivateInterfaces": _private_interfaces,
    "GetPublicIP": lambda every: _attribute("address", _public_interfaces(every)),
    "GetPublicIPs": lambda every: _join("address", " ", _public_interfaces(every)),
    "GetPublicInterfaces": _public_interfaces,
}
_FUNCTIONS: Final[Mapping[str, Callable[..., Any]]] = {
    "attr": _attribute,
    "exclude": _exclude,
    "include": _filter,
    "join": _join,
    "limit": _limit,
    "offset": _offset,
    "sort": _sort,
    "unique": _unique,
}
