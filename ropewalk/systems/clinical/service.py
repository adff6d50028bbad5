"""Clinical exchange as a multi-site service: `ropewalk up clinical` serves it over HTTP.

    open_node(at_site(clinical, "north", peers=["https://south.example"], secret=secret), engine)

Its state is accessible only through FHIR, so that the audit trail is complete and consents are enforced.

Checked by: tests/systems/clinical/test_routes.py, test_sites.py
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk import Service, with_sites
from ropewalk.access import has_local_key
from ropewalk.core import Machine, PartitionId
from ropewalk.host import open_tasks
from ropewalk.http import parse_origin
from ropewalk.replication.sites import PEERS, SitePeers
from ropewalk.runtime import (
    AFTER_PURGE,
    AT_SITE,
    BEFORE_PURGE,
    FOLLOWS_WHILE_HELD,
    NOTE_BACKUP,
    Companion,
    Operation,
    ServiceHandle,
    extend,
)
from ropewalk.storage import SegmentStore
from ropewalk.systems.clinical.documents.unpack import unpack_operation
from ropewalk.systems.clinical.machine.machine import VERSION, apply, machine_with
from ropewalk.systems.clinical.machine.messages import Answer, Command
from ropewalk.systems.clinical.machine.versions import Versions, merged
from ropewalk.systems.clinical.routes.audit_routes import audit_operations, note_backup, note_given
from ropewalk.systems.clinical.routes.bulk_routes import BulkExports
from ropewalk.systems.clinical.routes.changes import LOOK_UP
from ropewalk.systems.clinical.routes.conditional import conditional_operations, look_up_operation
from ropewalk.systems.clinical.routes.everything import everything_operations
from ropewalk.systems.clinical.routes.expunge import EXPUNGE_OPERATIONS
from ropewalk.systems.clinical.routes.history import HISTORY_OPERATIONS
from ropewalk.systems.clinical.routes.metadata import SMART_CONFIGURATION, metadata_operation
from ropewalk.systems.clinical.routes.panel import panel_of
from ropewalk.systems.clinical.routes.patient_match import match_operation
from ropewalk.systems.clinical.routes.routes import RESOURCE_OPERATIONS, refuse
from ropewalk.systems.clinical.routes.search_routes import (
    compartment_operations,
    conflict_operation,
    search_operations,
)
from ropewalk.systems.clinical.routes.sources import check_import_operation
from ropewalk.systems.clinical.routes.transactions import transaction_operation
from ropewalk.systems.clinical.routes.validate import UNKNOWN_OPERATIONS, VALIDATE_OPERATIONS
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.failed_uploads import erase_daily
from ropewalk.systems.clinical.site.requests import HOMES, OF_OPERATOR, operation
from ropewalk.systems.clinical.site.strong import HomeRouter, StrongPolicy
from ropewalk.systems.clinical.subscriptions.registry import registry_service
from ropewalk.systems.clinical.subscriptions.supervisor import SubscriptionSupervisor

NAME: Final = "clinical"

_UNGUARDED: Final = frozenset(("/versions/{key:path}", "/conflicts"))
"""The generic site routes that are removed, because they would expose records without auditing."""


def records() -> Service:
    """Return the single-site base service, whose machine also stores the audit trail."""
    service = Service.keyed(NAME, commands=Command, value=Versions, reply=Answer | None, apply=apply, version=VERSION)
    make = cast("Callable[..., Machine]", service.machine)

    def machine(shelf: SegmentStore, place: PartitionId, **others: Any) -> Machine:
        return make(shelf, place, **{**others, "kind": machine_with(shelf)})

    return msgspec.structs.replace(service, machine=machine)


def fhir_operations(
    finder: Finder, origins: frozenset[str] = frozenset(), exports: BulkExports | None = None
) -> Sequence[Operation]:
    """Return a site's FHIR operations, which web pages of `origins` may call."""
    operations = [
        metadata_operation(cors=bool(origins)),
        *(
            finder.relay.wrap(_once_indexed(each, finder) if each.path.endswith("$export") else each)
            for each in (exports or BulkExports()).operations()
        ),
        SMART_CONFIGURATION,
        finder.relay.wrap(check_import_operation(finder)),
        finder.relay.wrap(match_operation(finder)),
        finder.relay.wrap(unpack_operation(finder)),
        *(finder.relay.wrap(_once_indexed(each, finder)) for each in EXPUNGE_OPERATIONS),
        *HISTORY_OPERATIONS,
    ]
    operations += [
        *map(finder.relay.wrap, search_operations(finder)),
        *conditional_operations(finder),
        *RESOURCE_OPERATIONS,
    ]
    operations += map(finder.relay.wrap, [*compartment_operations(finder), *everything_operations(finder)])
    operations += VALIDATE_OPERATIONS
    # The first path that matches counts, and an operation's name also matches {type} and {id}.
    named = [each for each in operations if "$" in each.path]
    operations = [*named, *UNKNOWN_OPERATIONS, *(each for each in operations if "$" not in each.path)]
    transaction = transaction_operation(finder, operations)
    # Some clients end the base URL or that of a type with a slash.
    ending = [transaction, *(each for each in operations if each.path == "/fhir/{type}")]
    again = [msgspec.structs.replace(each, path=f"{each.path}/") for each in ending]
    others = operation("GET", "/fhir/{path:path}", "Refuse any other path", "read", refuse)
    return [msgspec.structs.replace(each, origins=origins) for each in (*operations, transaction, *again, others)]


def _once_indexed(plain: Operation, finder: Finder) -> Operation:
    """Return an operation that waits for the index, which adds the entries of `attribution` to older records."""

    async def handle(service: ServiceHandle, http: Request) -> Response:
        await finder.caught_up(service)
        return await plain.handler(service, http)

    return msgspec.structs.replace(plain, handler=handle)


def _with_scope(plain: Operation, scope: Mapping[str, object]) -> Operation:
    def handle(service: ServiceHandle, http: Request) -> Awaitable[Response]:
        http.scope.update(scope)
        if has_local_key(http):
            http.scope[OF_OPERATOR] = True
        return plain.handler(service, http)

    return msgspec.structs.replace(plain, handler=handle)


def _at_site(
    service: Service,
    site: str,
    *,
    index: Path | None,
    origins: frozenset[str],
    policy: StrongPolicy,
    subscriptions: bool,
    **others: Any,
) -> Service:
    """Return one site of the service, without the paths that every typed service has."""
    placed = cast("Callable[..., Service]", AT_SITE.of(service))(site, **others)
    finder, exports = Finder(index), BulkExports()
    homes = HomeRouter(cast(SitePeers, PEERS.of(placed)), policy)
    scope = {HOMES: homes, LOOK_UP: look_up_operation(finder).handler}
    audited = [*fhir_operations(finder, origins, exports), *audit_operations(site)]
    audited.append(finder.relay.wrap(conflict_operation(finder)))
    [links] = placed.followers
    registries = [Companion(registry_service(placed.name))] if subscriptions else []

    async def follow(node: ServiceHandle, own: ServiceHandle) -> None:
        async with open_tasks() as tasks:
            tasks.create_task(finder.follow(node))
            tasks.create_task(exports.run())
            tasks.create_task(finder.relay.serve(node, scope))
            await node.cluster.hold.released.wait()
            tasks.create_task(links.follow(node, own))
            tasks.create_task(SubscriptionSupervisor(node, site, finder).run())
            tasks.create_task(erase_daily(node, homes))

    return msgspec.structs.replace(
        extend(
            placed,
            NOTE_BACKUP.to(note_backup),
            BEFORE_PURGE.to((*BEFORE_PURGE.of(placed), finder.before_purge)),
            AFTER_PURGE.to((*AFTER_PURGE.of(placed), finder.purge)),
        ),
        types=None,
        shows_events=False,
        operations=[
            *(_with_scope(each, scope) for each in audited),
            *(each for each in placed.operations if each.path not in _UNGUARDED),
        ],
        followers=[Companion(extend(links.service, FOLLOWS_WHILE_HELD.to(True)), follow), *registries],
        panel=panel_of(finder, PEERS.of(placed)),
    )


def clinical_with(
    index: Path | None = None,
    *,
    origins: Sequence[str] = (),
    strong: Sequence[str] = (),
    retired: Sequence[str] = (),
    subscriptions: bool = False,
) -> Service:
    """Return the clinical service, with its search index in the file `index`, or in memory.

    Web pages of `origins`, such as `https://app.example.org`, may use its FHIR API. Writes of the `strong` types,
    each TYPE or TYPE=HOME, are strong across sites. No request waits for, or warns of, a `retired` site. With
    `subscriptions`, the site sends the notifications of FHIR Subscriptions.

    Raises Rejected if an argument is invalid. Use `at_site` to configure the service as one site.
    """
    service = with_sites(records(), merge=merged, given=note_given)
    policy = StrongPolicy.parse(strong, retired)
    return extend(
        service,
        AT_SITE.to(
            partial(
                _at_site,
                service,
                index=index,
                policy=policy,
                subscriptions=subscriptions,
                origins=frozenset(map(parse_origin, origins)),
            )
        ),
    )


clinical: Final = clinical_with()
"""Clinical exchange at several sites."""
