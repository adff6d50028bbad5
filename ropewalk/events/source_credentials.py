"""The credential that a subscriber presents to one source of events.

Promise:    no source gets the environment's API key, and one with its own key doesn't get that certificate either.
Checked by: tests/access/test_subscribers.py
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from inspect import iscoroutinefunction
from pathlib import Path

from ropewalk.errors import NotAccepted
from ropewalk.http.clients.httpx_clients import WITHOUT_KEY, ApiKey, ClientCredentials


def source_credentials(
    api_key: ApiKey | None,
    ca: str | Path | None,
    client_cert: str | Path | None,
    *,
    has_url: bool,
    refusal: type[Exception],
) -> ClientCredentials | None:
    """Return the credentials that a subscription's options give, or None without any. Raises `refusal`."""
    if api_key is None and ca is None and client_cert is None:
        return None
    if not has_url:
        raise refusal("`api_key`, `ca` and `client_cert` are for a source that has a URL in `at`.")
    if not (api_key is None or isinstance(api_key, str) or callable(api_key)) or iscoroutinefunction(api_key):
        raise refusal("`api_key` is a text, or a plain function that returns one.")
    if not all(isinstance(each, str | Path | None) for each in (ca, client_cert)):
        raise refusal("`ca` and `client_cert` are paths of files.")
    if api_key is None and client_cert is None:
        return ClientCredentials("", ca)
    return ClientCredentials(api_key or "", ca, client_cert or "")


def for_delivery(credentials: ClientCredentials | None) -> ClientCredentials:
    """Return a source's credentials. Their function fails only the request, so that the subscription retries."""
    if credentials is None:
        return WITHOUT_KEY
    if not callable(credentials.api_key):
        return credentials
    return replace(credentials, api_key=partial(_current_key, credentials.api_key))


def _current_key(function: Callable[[], object]) -> str:
    try:
        key = function()
    except Exception as error:  # noqa: BLE001
        # The user's code may raise anything, and its message may quote a secret.
        raise NotAccepted(f"The function in `api_key` raised {type(error).__name__}.") from None
    if not isinstance(key, str):
        raise NotAccepted(f"The function in `api_key` returned {type(key).__name__}, and not a text.")
    return key
