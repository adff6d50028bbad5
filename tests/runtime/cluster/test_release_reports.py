"""The reports of processes that don't lead on traffic, which is the default."""

import msgspec

from ropewalk.runtime.cluster.membership import Member
from ropewalk.runtime.cluster.releases import AppProcess, AppRelease, Releases

_MEMBER_OF_0_10 = b"""{"name": "a", "url": null, "drained": false, "partitions": [], "release": "0.10", "apps": {
    "shop": {"schema": "s", "started_ns": 1, "is_stored": true, "is_outdated": false, "refusal": "",
    "leads_on_traffic": false, "promoted_ns": 0, "is_claiming": false, "has_led": false, "queues": [],
    "is_pinned": false, "displaces": "", "busy_periods": null}}}"""


def test_the_report_of_a_node_of_release_0_10_is_read():
    member = msgspec.json.decode(_MEMBER_OF_0_10, type=Member)
    assert member.apps == {"shop": AppRelease("s", 1, is_stored=True, is_outdated=False, queues=[])}


def test_traffic_takes_no_lead_from_a_newer_release_that_does_not_count_its_own():
    def traffic(**report):
        old = AppRelease("old", 1, is_stored=False, is_outdated=False, leads_on_traffic=True, busy_periods=9)
        new = AppRelease("new", 2, is_stored=True, is_outdated=False, **report)
        logs = frozenset({"shop/0"})
        own = AppProcess("a", "a", old, False, logs, frozenset(), {})
        return Releases(logs, own, [AppProcess("b", "b", new, False, logs, frozenset(), {"shop/0": 2})]).newer_traffic

    assert traffic(leads_on_traffic=True, busy_periods=0) == {"b": 0}
    assert traffic() is None
