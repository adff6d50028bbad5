"""`ropewalk clinical audit` and `refusals`: who saw a record, whether the trail is intact, and who was refused.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from ropewalk.cli import (
    INPUT_FILE,
    TRY_AGAIN,
    CommandClient,
    Denied,
    Group,
    NotDone,
    WrongService,
    as_time_ns,
    json_with,
    open_command_client,
    print_json,
    print_rows,
    say,
)
from ropewalk.systems.clinical.cli.options import asked_by, bundles, patient_id, terms, text_in
from ropewalk.systems.clinical.limits import PAGE_MAX
from ropewalk.systems.clinical.machine.audit_trail import NDJSON, verified
from ropewalk.systems.clinical.machine.versions import instant
from ropewalk.systems.clinical.site.audit_coverage import KnownTrail, lost_here

_EVENTS: Final = {"time": "time", "site": "site", "who": "who", "why": "why", "did": "did", "outcome": "outcome"}
_REVIEWS: Final = {
    "time": "time", "who": "who", "why": "why", "interaction": "wanted to", "patient": "patient",
    "answered_ms": "ms", "exception": "exception",
}  # fmt: skip


@click.group(cls=Group)
def audit() -> None:
    """Show who has seen a record, and verify the audit trail."""


@audit.command("who")
@click.argument("patient", metavar="PATIENT", callback=patient_id)
@click.option(
    "--restored",
    multiple=True,
    metavar="URL",
    help="Also ask a lost site's restored copy, which runs without peers. Repeat it for several.",
)
@click.option(
    "--since",
    "since_ns",
    metavar="TIME",
    callback=as_time_ns,
    help="Show only the events from this time on, as in 2027-01-05T14:04:00Z.",
)
@asked_by
def who_(
    *,
    patient: str,
    who: str,
    why: str,
    url: str,
    as_json: bool,
    restored: Sequence[str] = (),
    since_ns: int | None = None,
) -> None:
    """Show who has seen or changed a patient's record, at all sites.

    PATIENT is an id, or Patient/ID. Exits with 75 if a site did not answer, and else with 1 if a site has lost an
    earlier trail, or if a restore has lost a part of the report's period.
    """
    about = f"Patient/{patient}"
    headers = terms(who, why)
    found: list[dict[str, str]] = []
    trails: list[KnownTrail] = []
    silent = {}
    sites = [*_sites(url).items(), *((_site_at(each), each) for each in restored)]
    for site, at in dict.fromkeys(sites):
        try:
            if not at:
                raise NotDone("No site knows its address.", "no_service")
            with open_command_client(at, headers=headers, sends_key=at in (url, *restored)) as client:
                found += [{**each, "site": site} for each in _events(client, about)]
                trails += _trails(client)
        except (NotDone, Denied) as error:
            if at == url and isinstance(error, Denied):
                raise
            silent[site] = error.message
    for site, why_not in silent.items():
        say(f"{site} did not answer: {why_not}", err=True)
    since = "" if since_ns is None else instant(since_ns // 10**6)
    found = sorted((each for each in found if each["time"] >= since), key=lambda each: each["time"])
    print_rows(_EVENTS, found, as_json=as_json)
    missing = _missing([each for each in trails if not each.until], {site for site, _ in sites})
    for each in missing:
        say(
            f"{each.warning} If it was lost, restore the site's archive without peers, and add --restored URL.",
            err=True,
        )
    gaps = [each for each in dict.fromkeys(trails) if each.until and each.until >= since]
    for each in gaps:
        say(each.warning, err=True)
    if silent:
        sys.exit(TRY_AGAIN)
    sys.exit(1 if missing or gaps else 0)


@audit.command()
@click.argument("file", required=False, type=INPUT_FILE)
@asked_by
def verify(*, file: Path | None, who: str, why: str, url: str, as_json: bool) -> None:
    """Verify an exported audit trail, or that of a running site.

    FILE is what `GET /audit/export` gives. It may be gzipped; - is standard input. Exits with 1, and names the first
    line that was altered or follows a removed one.

    What was cut off at the end can't be seen in a file. So compare the number of events and the seal with those that
    you noted before.
    """
    if file is not None:
        lines = text_in(file).splitlines()
    else:
        with open_command_client(url, headers=terms(who, why)) as client:
            lines = client.content("/audit/export", media=NDJSON).splitlines()
            _warn_if_incomplete(client)
    count, seal, problem = verified(lines)
    if not lines:
        # An export has at least the event that says who has made it.
        problem = "It is missing: the file is empty."
    if as_json:
        print_json({"whole": not problem, "events": count, "seal": seal, "problem": problem})
    elif problem:
        say(f"Line {count + 1}: {problem}", err=True)
    else:
        say(f"All {count:,} events are as they were written. The last seal is {seal}.")
    sys.exit(1 if problem else 0)


@click.command()
@click.option("--emergencies", is_flag=True, help="List emergencies instead, in which a denial did not count.")
@asked_by
def refusals(*, emergencies: bool, who: str, why: str, url: str, as_json: bool) -> None:
    """List requests that a consent refused, for a report on information blocking."""
    path = "/audit/emergencies" if emergencies else "/audit/refusals"
    with open_command_client(url, headers=terms(who, why)) as client:
        rows = [*_reviews(client, path)]
        _warn_if_incomplete(client)
    titles = {name: title for name, title in _REVIEWS.items() if not emergencies or name != "exception"}
    print_rows(titles, rows, as_json=as_json)


def _sites(url: str) -> dict[str, str]:
    """Discover the URLs of all sites by following their peers, since each may know only some."""
    sites, left, unreached = dict[str, str](), [url], set[str]()
    while left:
        at = left.pop()
        try:
            with open_command_client(at, sends_key=at == url) as client:
                exchange = client.get("/exchange", json_with(site=str, peers=[json_with(site=str, url=str)]))
        except NotDone, Denied:
            if at == url:
                raise
            continue
        sites[exchange["site"]] = at
        for peer in exchange["peers"]:
            if peer["site"] and not sites.get(peer["site"]):
                sites[peer["site"]] = peer["url"]
                left += [peer["url"]] if peer["url"] else []
            elif not peer["site"] and peer["url"] not in unreached:
                # It may have started just now.
                unreached.add(peer["url"])
                left.append(peer["url"])
    return sites


def _site_at(url: str) -> str:
    with open_command_client(url) as client:
        return str(client.get("/exchange", json_with(site=str))["site"])


def _trails(client: CommandClient) -> list[KnownTrail]:
    """Return the trails that a site knows of. Sites of release 0.6.0 list none."""
    try:
        rows = client.rows("/audit/trails", json_with(site=str, since=str, is_here=bool))
    except WrongService:
        return []
    return msgspec.convert(rows, list[KnownTrail])


def _missing(trails: Sequence[KnownTrail], asked: set[str]) -> list[KnownTrail]:
    """Return the trails that some server has listed, but none has. `asked` are the sites of those servers."""
    known = sorted({(each.site, each.since) for each in trails})
    present = {(each.site, each.since) for each in trails if each.is_here}
    # A site that is silent, or of release 0.6.0, doesn't say which trail it has. At best it has its newest.
    unsaid = asked - {site for site, _ in present}
    newest = dict(known)
    present |= {(site, since) for site, since in newest.items() if site in unsaid}
    return [KnownTrail(*each) for each in known if each not in present]


def _warn_if_incomplete(client: CommandClient) -> None:
    for each in lost_here(_trails(client)):
        say(each.warning, err=True)


def _reviews(client: CommandClient, path: str) -> Iterator[Any]:
    after = 0
    while page := client.rows(path, json_with(number=int), after=after, limit=PAGE_MAX):
        yield from page
        after = page[-1]["number"]


def _events(client: CommandClient, patient: str) -> Iterator[dict[str, str]]:
    """Yield a table row for each of one site's audit events about a patient."""
    # Each site is asked for its own trail, so nothing is missing if it is behind another.
    for page in bundles(client, f"/fhir/AuditEvent?patient={patient}&_sort=date&_count={PAGE_MAX}", warns=False):
        if page.is_suppressed:
            raise click.ClickException("A consent of this patient denies the caller access.")
        for entry in page.entry:
            event: Any = msgspec.json.decode(entry.resource)
            if event.get("resourceType") == "AuditEvent":
                yield _row(event)


def _row(event: Any) -> dict[str, str]:
    purposes = [coding.get("code", "") for each in event.get("purposeOfEvent", []) for coding in each["coding"]]
    agent = event["agent"][0].get("who", {})
    return {
        "time": event["recorded"],
        "who": agent.get("reference") or agent.get("display", ""),
        "why": " ".join(purposes),
        "did": " ".join(each.get("code", "") for each in event.get("subtype", [])),
        "outcome": "refused" if event.get("outcome", "0") != "0" else "done",
    }
