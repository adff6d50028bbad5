"""The options of `serve` and `App.open` that connect apps to SQL databases.

Each becomes a task at the leader of its app's first partition, and so runs once in a cluster.

Checked by: tests/app/sql/test_node_mirror.py, tests/app/link/test_relay.py
"""

from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

from ropewalk.app.following.messages import followed_tables
from ropewalk.app.registry import APP_CODE, Registry
from ropewalk.errors import Rejected, invalid
from ropewalk.runtime.extensions import ADDED_LEADER_TASKS, extend
from ropewalk.runtime.service import Service

AppAddresses = Sequence[tuple[str, str]]
"""Pairs of an app's name and a database's address. An empty name stands for the node's only app."""

_Tasks = Iterator[tuple[int, Callable[[Any], Coroutine[Any, Any, None]]]]


class DatabaseOptions(NamedTuple):
    """The databases of a node's apps."""

    mirror: AppAddresses = ()
    mirror_private: bool = False
    link: AppAddresses = ()


def by_app(option: str, given: str | Mapping[str, str] | None, app: str) -> AppAddresses:
    """Return the addresses in an argument of `App.open`. Raises Rejected, without quoting a password."""
    pairs = [] if given is None else [*given.items()] if isinstance(given, Mapping) else [(app, given)]
    if not all(isinstance(text, str) for pair in pairs for text in pair):
        raise Rejected(f"`{option}` is a database's URL as a string, or a dict of them by the names of apps.")
    return pairs


def with_databases(services: Sequence[Service], options: DatabaseOptions) -> list[Service]:
    """Return the services with the tasks that the options ask for. Raises Rejected, but connects to nothing."""
    services = [*services]
    for at, task in [*_mirror_tasks(services, options), *_link_tasks(services, options.link)]:
        services[at] = extend(services[at], ADDED_LEADER_TASKS.to((*ADDED_LEADER_TASKS.of(services[at]), task)))
    return services


def _mirror_tasks(services: Sequence[Service], options: DatabaseOptions) -> _Tasks:
    if not isinstance(options.mirror_private, bool):
        raise invalid("mirror_private", options.mirror_private, "True or False")
    if not options.mirror:
        if options.mirror_private:
            raise Rejected("There is no mirror for the private fields. Add --mirror or `mirror=`.")
        return
    from ropewalk.app.sql.addresses import checked_address
    from ropewalk.app.sql.node_mirror import run_mirror

    apps = {checked_address(address): name for name, address in options.mirror}
    if len(apps) < len(options.mirror):
        raise Rejected("Two mirrors have the same address. Give each its own file, database or schema.")
    for address, name in apps.items():
        yield (
            _index_of_app("mirror", services, name),
            partial(run_mirror, address, with_private=options.mirror_private),
        )


def _link_tasks(services: Sequence[Service], links: AppAddresses) -> _Tasks:
    if not links:
        return
    from ropewalk.app.sql.addresses import checked_link

    urls = {_index_of_app("link", services, name): checked_link(address) for name, address in links}
    if len(urls) < len(links):
        raise Rejected("An app has one link. Give --link once for each app.")
    from ropewalk.app.link.relay import run_link

    for at, url in urls.items():
        yield at, partial(run_link, url, followed_tables(cast(Registry, APP_CODE.of(services[at])).tables))


def _index_of_app(option: str, services: Sequence[Service], name: str) -> int:
    apps = {each.name: at for at, each in enumerate(services) if APP_CODE.of(each)}
    if not apps:
        raise Rejected(f"--{option} is for apps. {services[0].name} is a Service, which has no tables.")
    if not name and len(apps) > 1:
        raise Rejected(f"The node has several apps: {', '.join(apps)}. Use --{option} APP=URL, once for each.")
    if name and name not in apps:
        raise Rejected(f"The {option} is for {name}, but the node's apps are: {', '.join(apps)}.")
    return apps[name or next(iter(apps))]
