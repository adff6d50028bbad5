"""Which proxy the variables choose for a server: decided without any socket."""

import pytest

from ropewalk.net.proxies import Proxies, Proxy, needs_no_proxy


@pytest.mark.parametrize(
    ("no_proxy", "named"),
    [
        ("", False), ("*", True), ("example.org", True), (".example.org", True), ("*.example.org", True),
        ("ample.org", False), ("a.test, HOOKS.example.org", True), ("example.org:443", True),
        ("example.org:80", False), ("10.0.0.0/8", False), (",", False), ("fd00:7::/64,[::1],*", True),
        ("https://hooks.example.org/", True), ("http://hooks.example.org", False), ("all://*.example.org", True),
        ("example.org:²", False), ("[", False),
    ],
)  # fmt: skip
def test_no_proxy_names_servers_and_domains(no_proxy: str, named: bool) -> None:
    assert needs_no_proxy("https", "hooks.example.org", 443, no_proxy) is named


@pytest.mark.parametrize(
    ("host", "no_proxy", "named"),
    [
        ("10.1.2.3", "10.0.0.0/8", True), ("11.1.2.3", "10.0.0.0/8", False),
        ("127.0.0.1", "localhost,127.0.0.1", True), ("::1", "[::1]", True), ("::1", "::1", True),
        ("127.0.0.1", "127.0.0.1:80", True), ("fd00:7::2", "fd00:7::/64", True), ("fd00:8::2", "fd00:7::/64", False),
        ("fd00::2", "[fd00::2]:80", True), ("fd00::2", "[fd00::2]:81", False), ("10.1.2.3", "fd00:7::/64", False),
    ],
)  # fmt: skip
def test_no_proxy_names_addresses_and_networks(host: str, no_proxy: str, named: bool) -> None:
    assert needs_no_proxy("http", host, 80, no_proxy) is named


def test_the_proxy_of_a_scheme_comes_before_that_of_all() -> None:
    proxies = Proxies({"https": "secure.test", "all": "any.test"})
    chosen = [proxies.choose(scheme, "shop.test", None).url for scheme in ("https", "http")]
    assert chosen == ["secure.test", "any.test"]


def test_an_override_replaces_the_proxies_but_not_their_exceptions() -> None:
    override = Proxy("an option", "given.test")
    proxies = Proxies({"http": "other.test", "no": "near.test:80"}, override=override)
    assert [proxies.choose("http", host, None) for host in ("far.test", "near.test")] == [override, None]
