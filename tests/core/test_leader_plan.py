"""Plans of handovers, compared with the best of all choices of leaders."""

from collections import Counter
from itertools import product
from random import Random

from ropewalk.core.leader_plan import plan_handovers


def clusters(count, partitions_max):
    """Yield random leaders, replicas and nodes. Some partitions are pinned, and some nodes have several workers."""
    for seed in range(count):
        random = Random(seed)
        nodes = {f"p{n}": f"node{random.randrange(5)}" for n in range(random.randint(3, 6))}
        logs = [
            f"{random.choice(['a', 'a', 'b', f'single{n}'])}/{n}" for n in range(random.randint(0, partitions_max))
        ]
        replicas = {log: random.sample([*nodes], random.randint(1, 3)) for log in logs}
        choose = random.choice([min, random.choice])
        yield random, {log: choose(replicas[log]) for log in logs}, replicas, nodes


def squares(items):
    return sum(count**2 for count in Counter(items).values())


def badness(after, before, nodes):
    services = {log: log.partition("/")[0] for log in after}
    sizes = Counter(services.values())
    return (
        squares((services[log], process) for log, process in after.items()),
        squares(after.values()),
        squares(nodes[process] for process in after.values()),
        len(after.items() - before.items()),
        squares(process for log, process in after.items() if sizes[services[log]] == 1),
    )


def test_no_choice_of_leaders_is_better_than_the_plan():
    for _, leaders, replicas, nodes in clusters(200, 8):
        choices = [dict(zip(replicas, each, strict=True)) for each in product(*replicas.values())]
        planned = leaders | plan_handovers(leaders, replicas, nodes)
        assert planned in choices
        assert badness(planned, leaders, nodes) == min(badness(each, leaders, nodes) for each in choices)


def test_any_part_of_a_plan_leaves_that_many_fewer_handovers():
    for random, leaders, replicas, nodes in clusters(60, 30):
        plan = plan_handovers(leaders, replicas, nodes)
        while plan:
            made = random.sample([*plan.items()], random.randint(1, len(plan)))
            leaders.update(made)
            left, plan = len(plan) - len(made), plan_handovers(leaders, replicas, nodes)
            assert len(plan) == left


def test_the_order_of_the_input_changes_nothing():
    for _, leaders, replicas, nodes in clusters(30, 30):
        backwards = dict(reversed(leaders.items())), {log: each[::-1] for log, each in replicas.items()}
        assert plan_handovers(*backwards, nodes) == plan_handovers(leaders, replicas, nodes)


def test_many_services_of_one_partition_spread():
    leaders, nodes = {f"service{n}/0": "a" for n in range(12)}, {name: name for name in "abcd"}
    assert Counter(plan_handovers(leaders, dict.fromkeys(leaders, nodes), nodes).values()) == dict.fromkeys("bcd", 3)
