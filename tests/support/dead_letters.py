"""Lists the dead letters in a node's own replicas, without waiting."""

from ropewalk.http.builtin_routes.dead_letter_routes import _view, _with_companions


def listed_aside(node):
    """Yield all dead letters of a service and its companions. Raises NotAccepted if the node lacks a replica."""
    for own in _with_companions(node).values():
        for replica in own.replicas:
            letters = replica.partition.aside
            for each in filter(None, map(letters.get, letters.numbers())):
                yield _view(own, replica.identity.partition, each)
