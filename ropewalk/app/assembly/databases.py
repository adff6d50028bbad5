"""The options of `serve` and `App.open` that connect apps to SQL databases.

Each becomes a task at the leader of its app's first partition, and so runs once in a cluster.

Checked by: tests/app/data_tools/sql/test_node_mirror.py, tests/app/data_tools/link/test_relay.py
"""

from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from ropewalk.app.assembly.hooks import LINK_OFF, NODE_HOOKS, NodeHooks
from ropewalk.app.callables.registry import APP_CODE, Registry
from ropewalk.app.database.transactions.link_gate import LinkLease
from ropewalk.app.state_machine.followed_tables.messages import followed_tables
from ropewalk.errors import Rejected
from ropewalk.runtime.service.extensions import ADDED_LEADER_TASKS, extend
from ropewalk.runtime.service.service import Service

AppAddresses = Sequence[tuple[str, str]]
"""Pairs of an app's name and a database's address. An empty name stands for the node's only app."""

_Task = Callable[[Any], Coroutine[Any, Any, None]]


class DatabaseOptions(NamedTuple):
    """The databases of a node's apps."""

    mirror: AppAddresses = ()
    mirror_private: bool = False
    link: AppAddresses = ()


def by_app(option: str, given: Any, app: str) -> AppAddresses:
    """Return the addresses in an argument of `App.open`. Raises Rejected, without quoting a password."""
    if isinstance(given, tuple) and all(isinstance(each, tuple) for each in given):
        # These are the lines of the option's variable.
        return [(name or app, address) for name, address in given]
    pairs = [] if given is None else [*given.items()] if isinstance(given, Mapping) else [(app, given)]
    if not all(isinstance(text, str) for pair in pairs for text in pair):
        raise Rejected(f"`{option}` is a database's URL as a string, or a dict of them by the names of apps.")
    return pairs


def with_databases(services: Sequence[Service], options: DatabaseOptions) -> list[Service]:
    """Return the services with the tasks that the options ask for. Raises Rejected, but connects to nothing."""
    services = [*services]
    links = {_index_of_app("link", services, name): address for name, address in options.link}
    if len(links) < len(options.link):
        raise Rejected("An app has one link. Give --link once for each app.")
    for at, task in _mirror_tasks(services, options):
        link = links.get(at, LINK_OFF)
        services[at] = _with_task(services[at], task if link == LINK_OFF else partial(_after_link, link, task))
    for at, address in links.items():
        services[at] = _with_link(services[at], address)
    return services


def _with_task(service: Service, task: _Task) -> Service:
    return extend(service, ADDED_LEADER_TASKS.to((*ADDED_LEADER_TASKS.of(service), task)))


def _mirror_tasks(services: Sequence[Service], options: DatabaseOptions) -> Iterator[tuple[int, _Task]]:
    if not options.mirror:
        if options.mirror_private:
            raise Rejected("There is no mirror for the private fields. Add --mirror or `mirror=`.")
        return
    from ropewalk.app.data_tools.sql.addresses import checked_address
    from ropewalk.app.data_tools.sql.node_mirror import run_mirror

    apps = {checked_address(address): name for name, address in options.mirror}
    if len(apps) < len(options.mirror):
        raise Rejected("Two mirrors have the same address. Give each its own file, database or schema.")
    for address, name in apps.items():
        yield (
            _index_of_app("mirror", services, name),
            partial(run_mirror, address, with_private=options.mirror_private),
        )


async def _after_link(address: str, run_mirror: _Task, node: Any) -> None:
    """Keep the empty app in a mistyped folder from claiming a new mirror."""
    from ropewalk.app.data_tools.link.relay import wait_for_own_link
    from ropewalk.app.data_tools.sql.addresses import checked_link

    await wait_for_own_link(checked_link(address), node)
    await run_mirror(node)


def _with_link(service: Service, address: str) -> Service:
    from ropewalk.app.data_tools.link.receiver import end_link
    from ropewalk.app.data_tools.sql.addresses import checked_link

    tables = followed_tables(cast(Registry, APP_CODE.of(service)).tables)
    hooks = cast(NodeHooks, NODE_HOOKS.of(service))
    if address == LINK_OFF:
        if tables:
            raise Rejected(f"{service.name} still follows {', '.join(tables)}. Move or drop those tables first.")
        return _with_task(hooks.attach_to(service, link=LINK_OFF), end_link)
    url = checked_link(address)
    from ropewalk.app.data_tools.link.relay import run_link

    service = replace(service, machine=partial(_linked_machine, service.machine))
    return _with_task(hooks.attach_to(service, link=url), partial(run_link, url, tables))


def _linked_machine(build: Callable[..., Any], *arguments: object) -> Any:
    machine = build(*arguments)
    machine.link_lease = LinkLease()
    return machine


def _index_of_app(option: str, services: Sequence[Service], name: str) -> int:
    apps = {each.name: at for at, each in enumerate(services) if APP_CODE.of(each)}
    if not apps:
        raise Rejected(f"--{option} is for apps. {services[0].name} is a Service, which has no tables.")
    if not name and len(apps) > 1:
        raise Rejected(f"The node has several apps: {', '.join(apps)}. Use --{option} APP=URL, once for each.")
    if name and name not in apps:
        raise Rejected(f"The {option} is for {name}, but the node's apps are: {', '.join(apps)}.")
    return apps[name or next(iter(apps))]
