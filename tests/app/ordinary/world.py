"""The outside systems of the ordinary programs. Like a payment provider, they skip a request with a known key."""

from ropewalk import this_step

REQUESTS: dict[str, tuple[str, object]] = {}


def request(system, subject, *details):
    """Carry out a request. The first response about ben is lost, and a system is down for dan."""
    del details
    if subject == "dan":
        raise ConnectionError(f"{system} is down.")
    is_new = this_step().key not in REQUESTS
    REQUESTS.setdefault(this_step().key, (system, subject))
    if is_new and subject == "ben":
        raise TimeoutError(f"{system} doesn't answer.")


def mail(to: str, text: str) -> None:
    request("mail", to, text)


def done(system):
    """Return the subjects of a system's requests, sorted."""
    return sorted(subject for name, subject in REQUESTS.values() if name == system)
