"""The figures of gossip, with a thousand members for a moment, and as the command prints them with a few."""

from random import Random

import pytest

from ropewalk.net.gossip.membership import News
from ropewalk.testing.gossip.__main__ import main
from ropewalk.testing.gossip.group import Group, Site
from ropewalk.testing.gossip.statistics import Conditions, acquainted, measure


def test_a_thousand_members_learn_of_one_that_comes_though_datagrams_are_lost() -> None:
    knows = set()

    def note(site: Site, member: str, news: News) -> None:
        if (member, news) == ("newcomer", News.CAME):
            knows.add(site.name)

    group = Group(Random(1), loss=0.05, watch=note)
    sites = acquainted(group, 1_000)
    newcomer = group.start("newcomer", ("10.1.0.0", 1), seeds=[sites[0].gossip.own.address])
    while len(knows) < 1_000 or len(newcomer.gossip.roster.members) < 1_000:
        group.run(1)
        assert group.now_s < 60


def test_crashes_are_noticed_and_nobody_is_buried_alive() -> None:
    figures = measure(Conditions(0.05), members=60, quiet_s=60)
    assert (figures.unnoticed, figures.false_alarms) == (0, 0)
    assert 0 < figures.noticed_median_s <= figures.noticed_p99_s
    assert figures.member_hours == 1.0


def test_the_command_prints_a_table(capsys: pytest.CaptureFixture[str]) -> None:
    main(["--members", "21", "--minutes", "1"])
    title, line, *rows = capsys.readouterr().out.splitlines()
    assert title.startswith("| datagrams lost |")
    assert line.startswith("| --- |")
    assert [row.split(" | ")[0] for row in rows] == ["| 0%", "| 5%", "| 20%", "| 5%"]


def test_a_group_that_is_too_small_is_refused() -> None:
    with pytest.raises(SystemExit):
        main(["--members", "3"])
