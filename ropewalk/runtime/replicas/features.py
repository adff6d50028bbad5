"""How a feature such as `with_webhooks` treats an `App`: it attaches itself, or refuses at the definition.

Checked by: tests/app/embedding/test_features.py
"""

from collections.abc import Callable
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, cast, runtime_checkable

from ropewalk.errors import Rejected
from ropewalk.runtime.replicas.partition_count import is_app
from ropewalk.runtime.service.service import Service


@runtime_checkable
class FeatureHost(Protocol):
    """An `App`, as the layers below it see it."""

    name: str

    def attach(self, feature: Callable[[Service], Service]) -> None:
        """Apply a feature to the app's service wherever it runs."""
        ...


P = ParamSpec("P")
S = TypeVar("S", bound=Service | FeatureHost)


class AttachableFeature(Protocol[P]):
    """A feature that takes a service or an app."""

    def __call__(self, service: S, *args: P.args, **options: P.kwargs) -> S:
        """Return a new service, or the same app."""
        ...


def attachable[**P](feature: Callable[Concatenate[Service, P], Service]) -> AttachableFeature[P]:
    """Decorate a feature that works for apps too."""

    @wraps(feature)
    def attach(service: Any, *args: P.args, **options: P.kwargs) -> Any:
        if not isinstance(service, FeatureHost):
            return feature(service, *args, **options)
        service.attach(lambda built: feature(built, *args, **options))
        return service

    return cast("AttachableFeature[P]", attach)


def refuse_apps(alternative: str, *services: object, as_services: bool = False) -> None:
    """Raise Rejected if one of the services is an `App`, or with `as_services` also an app's service."""
    for each in services:
        if isinstance(each, FeatureHost) or (as_services and isinstance(each, Service) and is_app(each)):
            raise Rejected(f"{each.name} is an app, and this feature is only for services. {alternative}")
