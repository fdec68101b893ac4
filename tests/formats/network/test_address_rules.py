"""The decision alone: these tests resolve and call nothing."""

from ipaddress import ip_address

import pytest

from conclave.formats.network.address_rules import AddressRules

PUBLIC = "93.184.216.34"


@pytest.mark.parametrize(
    ("rule", "host", "address", "is_allowed"),
    [
        ("Hooks.Example.com.", "hooks.example.com", "10.0.0.1", True),
        ("hooks.example.com", "hooks.example.com.evil.test", PUBLIC, False),
        ("hooks.example.com:443", "hooks.example.com", PUBLIC, True),
        ("hooks.example.com:8443", "hooks.example.com", PUBLIC, False),
        ("*.example.com", "a.b.example.com", PUBLIC, True),
        ("*.example.com", "badexample.com", PUBLIC, False),
        ("*.example.com", "a.example.com", "10.0.0.1", False),
        ("*", PUBLIC, PUBLIC, True),
        ("*", "a.test", "127.0.0.1", False),
        ("*", "a.test", "100.64.0.1", False),
        ("*", "a.test", "::ffff:127.0.0.1", False),
        ("*", "a.test", "::127.0.0.1", False),
        ("*", "a.test", "64:ff9b::10.0.0.1", False),
        ("*", "a.test", "fec0::1", False),
        ("10.2.0.0/16", "a.test", "10.2.3.4", True),
        ("10.2.0.0/16", "a.test", "::ffff:10.2.3.4", True),
        ("10.2.0.0/16", "a.test", "10.3.0.1", False),
        ("10.2.0.0/16:80", "a.test", "10.2.3.4", False),
        ("[fd12::/64]:443", "a.test", "fd12::1", True),
        ("::1", "localhost", "::1", True),
        ("169.254.7.0/24", "a.test", "169.254.7.1", True),
    ],
)
def test_a_rule_allows_its_hosts_and_no_others(rule, host, address, is_allowed):
    assert AddressRules([rule]).allows(host, ip_address(address), 443) is is_allowed


@pytest.mark.parametrize(
    "address",
    [
        *("169.254.169.254", "::ffff:169.254.169.254", "64:ff9b::169.254.169.254", "2002:a9fe:a9fe::"),
        *("fe80::1", "fd00:ec2::254", "fd20:ce::254", "100.100.100.200", "168.63.129.16", "0.0.0.1", "::", "224.0.0.1"),
    ],
)
def test_no_name_or_wide_network_allows_a_link_local_or_metadata_address(address):
    rules = AddressRules(["*", "a.test", "0.0.0.0/0", "::/0", "100.64.0.0/10", "fd00::/8"])

    assert not rules.allows("a.test", ip_address(address), 80)


def test_only_a_name_that_some_rule_could_allow_is_worth_resolving():
    assert AddressRules(["10.0.0.0/8"]).may_allow("a.test", 80)
    assert not AddressRules(["b.test", "10.0.0.0/8:443"]).may_allow("a.test", 80)
    assert not AddressRules().may_allow("a.test", 80)


@pytest.mark.parametrize("rule", ["", "https://a.test", "a.test/in", "10.0.0.1/8", "10.0.0", "a.test:0", "a b", "0x7f"])
def test_an_invalid_rule_is_named(rule):
    with pytest.raises(ValueError, match=repr(rule)):
        AddressRules([rule])
