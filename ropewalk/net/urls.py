"""URLs as logs and messages may show them, and the hosts that stand for this machine.

Checked by: tests/net/test_urls.py
"""

import re
from ipaddress import ip_address
from typing import Final
from urllib.parse import SplitResult, urlsplit

_QUERY: Final = re.compile(r"\?(?=\w+=)|$")
"""Matches the start of a URL's query. Any other question mark may be part of an unescaped password."""

_HOST: Final = r"(?:\[[^]]*\]|[^:,/@]+)(?::\d+)?"
_SERVERS: Final = re.compile(rf"[^:]*://(?:.*@)?{_HOST}(?:,{_HOST})*(?:/[^@]*)?")
"""Matches a query-less URL that ends in hosts or a path, and not in the middle of a password."""


def without_password(url: str) -> str:
    """Return a URL with its password replaced by `***`. This also works for invalid URLs."""
    url = re.sub(r"([?&]\w*password=)[^&]*", r"\1***", url)
    place, *query = _QUERY.split(url, maxsplit=1)
    if "://" in place:
        if not _SERVERS.fullmatch(place):
            place, query = url, []
        place = re.sub(r"(://[^:/?]*:).*@", r"\1***@", place)
        # To NATS and to Redis's clients, a login without a password is a token. Each server may have one.
        place = re.sub(r"^((?:nats|tls|rediss?(?:\+\w+)?)://)[^:@]*@(?:.*@)?", r"\1***@", place)
    elif not place.startswith("sqlite:"):
        place = re.sub(r".*@", "***@", place)
    return "?".join([place, *filter(None, query)])


def without_credentials(url: str) -> str:
    """Return a valid URL without its user, password and query, so that others may be given it."""
    return re.sub(r"^([^/]*//)[^/?#]*@", r"\1", url).partition("?")[0]


def split_servers_url(url: str) -> SplitResult:
    """Split a URL that may list several servers. `urlsplit` refuses a list with an IPv6 address after a name."""
    if (found := re.match(r"[^:/?#]*://([^/?#]*,[^/?#]*)", url)) is None:
        return urlsplit(url)
    return urlsplit(f"{url[: found.start(1)]}servers{url[found.end(1) :]}")._replace(netloc=found[1])


def is_address(host: str) -> bool:
    """Return True for an IP address, and False for a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_local_host(host: str) -> bool:
    """Return True for `localhost` and for loopback addresses."""
    return host == "localhost" or (is_address(host) and ip_address(host).is_loopback)
