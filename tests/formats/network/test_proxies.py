"""The proxy for a URL, by Go's rules."""

import pytest

from conclave.formats.network.proxies import proxy_for


@pytest.mark.parametrize(
    ("no_proxy", "direct", "proxied"),
    [
        ("", "localhost 127.0.0.2 [::1]", "example.com localhost.example.com"),
        ("*", "example.com 10.0.0.1", ""),
        ("Example.com", "example.com a.EXAMPLE.com:8", "badexample.com"),
        (".example.com, *.example.org", "a.example.com a.example.org", "example.com example.org"),
        ("10.0.0.0/8,fd00::/8", "10.1.2.3 [fd00::1]:8 [::ffff:10.0.0.1]", "11.0.0.1 [fe00::1]"),
        (
            "example.com:443,10.0.0.1:8,[fd00::1]:8",
            "example.com 10.0.0.1:8 [fd00::1]:8",
            "example.com:8 10.0.0.1 [fd00::1]",
        ),
        ("[fd00::1],fd00::443", "[fd00::1] [fd00::443]", "[fd00::]"),
        ("bücher.example", "xn--bcher-kva.example", ""),
        (",:443,.,[,a..b,1/99,0.1", "", "example.com 10.0.0.1"),
    ],
)
def test_no_proxy_names_the_direct_connections(no_proxy, direct, proxied):
    environment = {"HTTPS_PROXY": "proxy:3128", "no_proxy": no_proxy}

    found = [host for host in f"{direct} {proxied}".split() if proxy_for(f"https://{host}/v1", environment)]

    assert found == proxied.split()


def test_each_scheme_has_its_variable_and_upper_case_wins():
    environment = {"HTTP_PROXY": "upper:1", "http_proxy": "lower:1"}

    assert [proxy_for(f"{each}://example.com", environment) for each in ("http", "https")] == ["http://upper:1", ""]
