"""Sites: a service that runs in several places, each of which works alone while it is cut off.

    notes = with_sites(Service.keyed("notes", …))                    concurrent versions are kept for a person
    notes = with_sites(Service.keyed("notes", …), merge=union)       or merged by a function

    ropewalk serve shop:notes --site north --peer https://south.example
    open_node(at_site(notes, "north", peers=["https://south.example"], secret=secret), engine)

Each site has its own log, `notes.north`, and is its only writer.

Promise:    nobody sees a change before its causes, at any site; no concurrent change is lost; sites that can reach
            one another, if only through others, come to the same state.
Not given:  one truth at one moment. Two sites can both sell the last seat: take a service without sites for that.
Checked by: tests/replication/sites/test_exchange.py, test_authentication.py, test_certificates.py
"""

import asyncio
import os
import ssl
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final, cast

import httpx
import msgspec

from ropewalk.core.machine import Machine
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Rejected
from ropewalk.host.secret_variables import secret_in
from ropewalk.host.tasks import background_tasks
from ropewalk.http.clients.httpx_clients import CA_VARIABLE, WITHOUT_KEY
from ropewalk.http.clients.transport import HttpRequest, HttpTarget, check_url, service_at
from ropewalk.net.resilience.deadlines import deadline_in
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.net.security.certificates import Credentials
from ropewalk.net.security.keys import Keys
from ropewalk.replication.sites.authentication import SiteAuthenticator, unsigned_refusal
from ropewalk.replication.sites.changes import CHANGED, SEALED
from ropewalk.replication.sites.exchange import Exchange, Given, is_local
from ropewalk.replication.sites.findings import site_findings
from ropewalk.replication.sites.handlers import ASK
from ropewalk.replication.sites.limits import ANSWER_S, KEPT_S
from ropewalk.replication.sites.link_switches import heed_others, links_of
from ropewalk.replication.sites.links import OpenLine, exchange_with
from ropewalk.replication.sites.machine import SiteMachine
from ropewalk.replication.sites.names import KNOWN_SITES, PRIVATE_KEY, check_site_name
from ropewalk.replication.sites.peers import PEERS, SitePeers
from ropewalk.replication.sites.protocol import Signed
from ropewalk.replication.sites.relay import relaying
from ropewalk.replication.sites.revocation import read_revoked
from ropewalk.replication.sites.routes import about_exchange, site_operations
from ropewalk.replication.sites.value_schema import ValueSchema
from ropewalk.replication.sites.versions import Merge
from ropewalk.runtime.replicas.features import refuse_apps
from ropewalk.runtime.service.extensions import ACCESS_REFUSAL, AT_SITE, INTERNAL_EVENTS, SITE, extend
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import BYTES
from ropewalk.runtime.service.service import Companion, Service
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.storage.ports.segment_store import SegmentStore

SECRET: Final = "ROPEWALK_SITES_SECRET"
"""The environment variable with the shared secret of all sites."""

CERTIFICATE_FILE: Final = "ROPEWALK_SITE_CERTIFICATE"
"""The environment variable with the path of the site's certificate and key, or of a folder that has `SITE.pem`."""


def with_sites(service: Service, *, merge: Merge | None = None, given: Given | None = None) -> Service:
    """Return the service as a multi-site service. `at_site` turns it into one of its sites.

    When sites write a key concurrently, all versions are retained until a caller that has seen them writes again.
    With `merge(one, other)`, readers get one value merged from all; the function must be commutative, associative and
    idempotent. `given` is awaited before changes are sent to another site.

    Raises Rejected unless it is a keyed service without companions.
    """
    refuse_apps("Run one cluster across the regions, with `--region`.", service, as_services=True)
    if service.types is None or service.has_holds or service.followers:
        raise Rejected(
            f"{service.name} can't have sites. Use a service made by Service.keyed, without webhooks, sagas or "
            "transactions."
        )

    def unnamed(_: SegmentStore, __: PartitionId) -> Machine:
        raise Rejected(
            f"{service.name} has sites. Say which one this is: --site NAME, or at_site({service.name}, NAME)."
        )

    place = partial(_at_site, service, merge, given)
    return extend(msgspec.structs.replace(service, machine=unnamed), AT_SITE.to(place))


def at_site(
    service: Service,
    site: str,
    *,
    peers: Sequence[str] = (),
    secret: str | None = None,
    certificate: str | Path | None = None,
    key: str | None = None,
    known_sites: str | None = None,
    no_access: bool = False,
) -> Service:
    """Return a `with_sites` service configured for one site. `peers` are the URLs of other sites.

    Sites authenticate in one of three ways:
    - Each has a private `key`, and the public keys of all `known_sites`. `ropewalk sites keys` creates them.
    - Each has a `certificate`: the path of a file, or of a folder with SITE.pem.
    - All share a `secret`, and each can write in any site's name.

    The defaults come from ROPEWALK_SITE_KEY, ROPEWALK_KNOWN_SITES, ROPEWALK_SITE_CERTIFICATE and
    ROPEWALK_SITES_SECRET. Raises Rejected if the service has no sites, or a name, URL, key or certificate is invalid.
    A peer on another machine needs one of the three, or `no_access`.
    """
    place = AT_SITE.of(service)
    if place is None:
        raise Rejected(f"{service.name} has no sites. Create it with `with_sites({service.name})`.")
    given = {"certificate": certificate, "key": key, "known_sites": known_sites}
    more = {name: each for name, each in given.items() if each is not None}
    return place(site, peers=peers, secret=secret, no_access=no_access, **more)


def _at_site(
    service: Service,
    merge: Merge | None,
    given: Given | None,
    site: str,
    *,
    peers: Sequence[str] = (),
    secret: str | None = None,
    certificate: str | Path | None = None,
    key: str | None = None,
    known_sites: str | None = None,
    no_access: bool = False,
) -> Service:
    check_site_name(site)
    for url in peers:
        check_url(url)
    private, known = _given(key, PRIVATE_KEY), _given(known_sites, KNOWN_SITES)
    own = _keys(site, private, known) if private or known else None
    file = os.environ.get(CERTIFICATE_FILE, "") if certificate is None else certificate
    if own is not None and file:
        raise Rejected(f"{site} has both a key and a certificate. Use one of them.")
    proofs = SiteAuthenticator(_given(secret, SECRET), own or _credentials(site, file))
    if not (proofs.wants_any or no_access or all(map(is_local, peers))):
        raise Rejected(
            f"{site} has a peer on another machine, and would accept changes from anybody who reaches it. Give all "
            "sites keys: `ropewalk sites keys SITE...`. To trust the network, add --no-access, or `no_access=True`."
        )
    exchange = Exchange(service.name, site, proofs, given=given)
    placed = exchanging(
        service,
        exchange,
        merge=merge,
        urls=peers,
        open_line=lambda url: open_line(url, proofs=proofs, access=exchange.access),
    )
    refusal = unsigned_refusal(site) if peers and not proofs.wants_any else ""
    operations = site_operations(exchange, state_needs=service.needs if isinstance(service.needs, str) else "read")
    return extend(placed, ACCESS_REFUSAL.to(refusal), PEERS.to(SitePeers(exchange)), operations=operations)


def _given(value: str | None, variable: str) -> str:
    return secret_in(variable) if value is None else value


def _keys(site: str, private: str, known: str) -> Keys:
    """Return a site's private key and the public keys of the known sites."""
    if not private:
        raise Rejected(f"{site} knows the public keys of others, but has no private key. Set {PRIVATE_KEY} too.")
    return Keys(site, private, known)


def _credentials(site: str, path: str | Path) -> Credentials | None:
    """Load a site's credentials from a file or folder, or return None if `path` is empty."""
    if not path:
        return None
    file = Path(path) / f"{site}.pem" if Path(path).is_dir() else path
    own = Credentials.read(file)
    if own.owner.name != site:
        raise Rejected(f"{file} is the certificate of {own.owner.name}, and this site is {site}.")
    return own


def exchanging(
    service: Service, exchange: Exchange, *, merge: Merge | None, urls: Sequence[str], open_line: OpenLine
) -> Service:
    """Return the service configured to replicate through `exchange`, without the HTTP routes for peers."""
    name, exchange.urls = f"{service.name}.{exchange.site}", urls
    if service.types is not None:
        exchange.schema = ValueSchema(exchange.site, service.types.value)

    async def follow(node: ServiceHandle, own: ServiceHandle) -> None:
        exchange.access = getattr(node, "access", None)
        await read_revoked(exchange, node)
        exchange.begin((await own.keys()).keys)
        node.cluster.note(about_exchange(node), lambda _: exchange.tell() if exchange.acts else b"")
        try:
            async with relaying(exchange, node), background_tasks(heed_others(exchange, node, own)):
                with node.cluster.attention.watching(partial(site_findings, exchange, name)):
                    await exchange_with(exchange, node, urls, open_line)
        finally:
            exchange.acts = False

    machine = cast("Callable[..., Machine]", service.machine)
    placed = msgspec.structs.replace(
        service,
        name=name,
        machine=partial(machine, kind=SiteMachine, service=service.name, site=exchange.site, merge=merge),
        followers=[Companion(links_of(name), follow)],
        events_kept=service.events_kept or EventsKept(for_s=KEPT_S),
    )
    return extend(placed, SITE.to(exchange.site), INTERNAL_EVENTS.to(INTERNAL_EVENTS.of(service) | {CHANGED, SEALED}))


# The HTTP transport between sites.


class HttpSiteTransport:
    """An HTTP connection to another site. Both sides authenticate with `proofs`."""

    def __init__(self, there: HttpTarget, proofs: SiteAuthenticator) -> None:
        self.url = there.url
        self._there = there
        self._proofs = proofs
        self._answered: Mapping[str, str] = {}
        """The headers of the last response."""

    async def ask(self, path: str, body: bytes, *, wait_s: float) -> bytes:
        """Send a request, and return the response with its signer. Raises Rejected if authentication fails.

        A site whose certificate was revoked is sent only pull requests.
        """
        if path != ASK:
            self._proofs.check_revoked(self._answered)
        proof = self._proofs.of_request(path, body)
        headers = {"Content-Type": BYTES, **proof}
        question = HttpRequest("POST", path, body=body, headers=headers, changes=False, wait_s=wait_s)
        now_s = asyncio.get_running_loop().time()
        response = await self._there.send(question, deadline=deadline_in(wait_s + ANSWER_S, now_s=now_s))
        signer = self._proofs.answerer(self.url, proof, response.headers, response.content)
        self._answered = response.headers
        return response.content if signer is None else Signed(response.content, signer)


@asynccontextmanager
async def open_line(
    url: str, *, secret: str = "", proofs: SiteAuthenticator | None = None, access: AccessFolder | None = None
) -> AsyncIterator[HttpSiteTransport]:
    """Open a transport to the site at `url` until the block ends.

    Both sides authenticate by `proofs` or `secret`. A certificate is also used as the TLS client certificate, and its
    authorities are trusted in addition to the default ones. So are those of `access`, and of ROPEWALK_CA.
    """
    proofs = proofs or SiteAuthenticator(secret)
    async with service_at(url, trusted=_tls_context(proofs, access), credentials=WITHOUT_KEY) as there:
        yield HttpSiteTransport(there, proofs)


def _tls_context(proofs: SiteAuthenticator, access: AccessFolder | None) -> ssl.SSLContext | None:
    """Return the TLS context for links, or None for the default. Raises Rejected if ROPEWALK_CA is invalid."""
    own = proofs.own if isinstance(proofs.own, Credentials) else None
    if access is None:
        return None if own is None else _new_tls_context(own, None)
    return access.tls_files.reloading(lambda: _new_tls_context(own, access))


def _new_tls_context(own: Credentials | None, access: AccessFolder | None) -> ssl.SSLContext:
    context = httpx.create_ssl_context() if access is None else access.client_context()
    if file := os.environ.get(CA_VARIABLE):
        try:
            context.load_verify_locations(file)
        except OSError as error:
            raise Rejected(f"{CA_VARIABLE} must name a file of certificates in PEM format.") from error
    if own is not None:
        context.load_verify_locations(cadata=own.authorities)
        # A node that does TLS itself ends the handshake if its own authority has not issued a client's certificate.
        if access is None or not access.settings.tls:
            context.load_cert_chain(own.path)
    return context
