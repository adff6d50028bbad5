"""Measurement of simulated gossip: crash detection time, false alarms and traffic.

    python -m ropewalk.testing.gossip          prints a table for 1,000 members

All members know each other at the start. At first none crashes, so any member declared dead is a false alarm, except
slow members, which do not respond for seconds. Then members crash one after another. Detections and false alarms are
counted once per observing member.

Checked by: tests/testing/gossip/test_statistics.py
"""

from random import Random
from typing import Final, NamedTuple

from ropewalk.net.gossip.membership import News
from ropewalk.testing.gossip.group import Group, Site

CRASHES: Final = 10
_BETWEEN_CRASHES_S: Final = 3
_SETTLED_S: Final = 30
"""The warm-up time before measuring, since new members are busier at first."""

_NOTICED_S: Final = 90
_STANDS_STILL_S: Final = (2.0, 10.0)
_RUNS_S: Final = (10.0, 30.0)


class Conditions(NamedTuple):
    """The share of datagrams that are lost, and of members that repeatedly stall for seconds."""

    loss: float
    slow: float = 0.0


CONDITIONS: Final = (Conditions(0.0), Conditions(0.05), Conditions(0.2), Conditions(0.05, slow=0.02))


class Figures(NamedTuple):
    """The measured results. `unnoticed` counts the crashes that a member had still not noticed at the end."""

    noticed_median_s: float
    noticed_p99_s: float
    unnoticed: int
    false_alarms: int
    member_hours: float
    datagrams_per_s: float
    bytes_per_s: float


def measure(conditions: Conditions, *, members: int, quiet_s: int, seed: int = 0) -> Figures:
    """Measure a group of `members` members, which runs for `quiet_s` before the first crash."""
    return _Measured(conditions, members, Random(seed)).run(quiet_s)


class _Measured:
    def __init__(self, conditions: Conditions, members: int, random: Random) -> None:
        self.group = Group(random, loss=conditions.loss, watch=self._note)
        self.sites = acquainted(self.group, members)
        self.slow = {site.name: site for site in random.sample(self.sites, round(members * conditions.slow))}
        self.runs_until_s = {name: random.uniform(*_RUNS_S) for name in self.slow}
        self.crashed_at_s: dict[str, float] = {}
        self.noticed_after_s: list[float] = []
        self.false_alarms = 0

    def run(self, quiet_s: int) -> Figures:
        self._pass(_SETTLED_S)
        self.false_alarms = 0
        sent, sent_bytes = self.group.sent, self.group.sent_bytes
        self._pass(quiet_s)
        member_seconds = len(self.sites) * quiet_s
        datagrams, length = self.group.sent - sent, self.group.sent_bytes - sent_bytes
        false_alarms = self.false_alarms
        for site in self.group.random.sample([site for site in self.sites if site.name not in self.slow], CRASHES):
            site.is_up, self.crashed_at_s[site.name] = False, self.group.now_s
            self._pass(_BETWEEN_CRASHES_S)
        self._pass(_NOTICED_S)
        noticed = sorted(self.noticed_after_s)
        return Figures(
            noticed[len(noticed) // 2],
            noticed[len(noticed) * 99 // 100],
            sum(len(site.gossip.roster.members.keys() & self.crashed_at_s) for site in self.group.up),
            false_alarms,
            member_seconds / 3_600,
            datagrams / member_seconds,
            length / member_seconds,
        )

    def _pass(self, seconds: int) -> None:
        """Advance time by `seconds`, stalling the slow members at random."""
        random = self.group.random
        for _ in range(seconds):
            for name, site in self.slow.items():
                if self.group.now_s >= self.runs_until_s[name]:
                    site.stalled_until_s = self.group.now_s + random.uniform(*_STANDS_STILL_S)
                    self.runs_until_s[name] = site.stalled_until_s + random.uniform(*_RUNS_S)
            self.group.run(1)

    def _note(self, _: Site, member: str, news: News) -> None:
        if news is News.DIED and member in self.crashed_at_s:
            self.noticed_after_s.append(self.group.now_s - self.crashed_at_s[member])
        elif news is News.DIED and member not in self.slow:
            self.false_alarms += 1


def acquainted(group: Group, members: int) -> list[Site]:
    """Start `members` members that already know each other."""
    sites = []
    for number in range(members):
        sites.append(group.start(f"site-{number}", (f"10.0.{number // 250}.{number % 250 + 1}", 7946)))
        group.run(1 / members)
    for site in sites:
        for other in sites:
            if other is not site:
                site.gossip.roster.hear(other.gossip.own, 0.0)
    return sites
