"""A node adds the replicas that are placed on it, and drops others only behind successors that have caught up."""

from msgspec.structs import replace

from ropewalk.core.placement import RosterEntry, ServiceSize, place
from ropewalk.core.replica_moves import ADDED_AT_ONCE, ORPHANED_NS, MovePlanner, ReplicaReport

S = 10**9
ROSTER = {name: RosterEntry({"bank": ServiceSize(12)}) for name in "abcd"}
PLACED = place(ROSTER, "bank", 12)
SHARE = [log for log, names in PLACED.items() if "a" in names]
SURPLUS = next(log for log in PLACED if log not in SHARE)


def planner():
    return MovePlanner("a", replace_after_ns=60 * S)


def reports(position=7, **changed):
    own = {name: {log: ReplicaReport(position) for log in PLACED if name in PLACED[log]} for name in "bcd"}
    return {name: each for name, each in (own | changed).items() if each is not None}


def test_a_new_node_adds_its_share_a_few_at_a_time():
    moves = planner().plan(ROSTER, {}, reports(), 0)
    assert (moves.missing, moves.add, moves.drop) == (SHARE, SHARE[:ADDED_AT_ONCE], [])


def test_a_replica_is_announced_as_surplus_before_it_is_dropped():
    plans, own = planner(), dict.fromkeys([*SHARE, SURPLUS], 7)
    first, second = plans.plan(ROSTER, own, reports(), 0), plans.plan(ROSTER, own, reports(), S)
    assert (first.surplus, first.drop, second.drop) == ([SURPLUS], [], [SURPLUS])


def test_a_replica_stays_while_a_successor_is_silent_behind_or_about_to_drop_its_own():
    for successor in (None, {}, {SURPLUS: ReplicaReport(6)}, {SURPLUS: ReplicaReport(7, is_surplus=True)}):
        plans = planner()
        assert [plans.plan(ROSTER, {SURPLUS: 7}, reports(b=successor), n * S).drop for n in range(3)] == [[]] * 3


def test_a_silent_node_is_removed_only_if_its_heartbeat_has_stopped_too():
    plans, others = planner(), reports(b=None)
    beating = ROSTER | {"b": replace(ROSTER["b"], heartbeat=1)}
    times = [(ROSTER, 0), (ROSTER, 59), (beating, 60), (beating, 119), (beating, 120)]
    assert [plans.plan(roster, {}, others, at * S).remove for roster, at in times] == [[], [], [], [], ["b"]]


def test_an_outage_of_the_engine_does_not_count_as_a_nodes_silence():
    plans, others = planner(), reports(b=None)
    plans.plan(ROSTER, {}, others, 0)
    plans.restart_timers()
    assert [plans.plan(ROSTER, {}, others, at * S).remove for at in (100, 160)] == [[], ["b"]]


def test_a_node_that_is_alone_adopts_no_more_than_twice_its_share():
    roster = {f"node-{n}": RosterEntry({"bank": ServiceSize(36)}) for n in range(8)} | {
        "a": RosterEntry({"bank": ServiceSize(36)})
    }
    plans = planner()
    share = plans.plan(roster, {}, {}, 0).missing
    assert len(plans.plan(roster, {}, {}, ORPHANED_NS).missing) == 2 * len(share) < 36
