"""NO_PROXY is read as Go programs read it."""

import pytest

from qkms.net.proxies import is_direct


@pytest.mark.parametrize(
    ("entry", "direct", "proxied"),
    [
        ("192.0.2.0/24", "192.0.2.7:8443", "192.0.3.7"),
        ("192.0.2.9/24", "192.0.2.7", "[2001:db8::1]"),
        ("192.0.2.7", "192.0.2.7", "192.0.2.70"),
        ("2001:db8::/32", "[2001:db8::1]", "[2001:db9::1]"),
        ("2001:DB8:0::1", "[2001:db8::1]:8443", "[2001:db8::2]"),
        ("[2001:db8::1]:443", "[2001:db8::1]", "[2001:db8::1]:8443"),
        ("2001:db8::443", "[2001:db8::443]", "[2001:db8::]"),
        ("2001:db8::1:443", "[2001:db8::1:443]", "[2001:db8::1]"),
        ("Example.org", "a.example.ORG", "badexample.org"),
        (".example.org", "example.org", "example.org.test"),
        ("*.example.org", "a.example.org", "example.com"),
        ("example.org:443", "example.org", "example.org:8443"),
        ("192.0.2.0/99", "127.0.0.2", "192.0.2.1"),
        ("", "localhost", "example.org."),
    ],
)
def test_an_entry_covers_only_its_hosts(monkeypatch, entry, direct, proxied):
    monkeypatch.setenv("no_proxy", f"other.test, {entry} ,")
    assert (is_direct(f"https://{direct}/keys"), is_direct(f"https://{proxied}/keys")) == (True, False)


def test_a_star_covers_every_host(monkeypatch):
    monkeypatch.setenv("no_proxy", "other.test,*")
    assert is_direct("https://example.org")
