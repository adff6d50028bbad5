"""Rendezvous hashing: an even spread over nodes and zones, and little that moves."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from ropewalk.net.rendezvous import Node, in_order

NODES = st.dictionaries(
    st.text("abcdefgh", min_size=1, max_size=4), st.sampled_from(["eu", "us", "asia"]), min_size=1
)
COPIES = st.integers(1, 4)


def first(key: str, zones: dict[str, str], copies: int) -> set[str]:
    return {node.name for node in in_order(key, [Node(*each) for each in zones.items()])[:copies]}


@given(st.text(max_size=4), NODES, COPIES)
def test_a_node_that_goes_is_replaced_by_one_and_nothing_else_moves(key: str, zones: dict[str, str], k: int) -> None:
    before = first(key, zones, k)
    for gone in zones:
        after = first(key, {name: zone for name, zone in zones.items() if name != gone}, k)
        assert len(after) == min(k, len(zones) - 1)
        assert before - {gone} <= after


@given(st.text(max_size=4), NODES, COPIES)
def test_copies_are_in_as_many_zones_as_possible(key: str, zones: dict[str, str], k: int) -> None:
    chosen = first(key, zones, k)
    assert len({zones[name] for name in chosen}) == min(k, len(set(zones.values())))


@given(st.text(max_size=4), NODES)
def test_all_nodes_compute_the_same_order(key: str, zones: dict[str, str]) -> None:
    nodes = [Node(*each) for each in zones.items()]
    assert in_order(key, nodes) == in_order(key, reversed(nodes))
    assert sorted(in_order(key, nodes)) == sorted(nodes)


def test_keys_are_spread_evenly() -> None:
    nodes = [Node(f"host-{number}") for number in range(10)]
    counts = Counter(node.name for key in range(2_000) for node in in_order(str(key), nodes)[:2])
    assert min(counts.values()) > 300
    assert max(counts.values()) < 500
