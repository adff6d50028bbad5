"""The cut at a time between two stored ones."""

from ropewalk.core.chain import Head, Position
from ropewalk.core.codec import Kind, Record, encode_record
from ropewalk.core.consistent_cut import Reached
from ropewalk.core.mailbox import MailCounts
from ropewalk.runtime.archive.cut_at_time import confirmed_ns, cut_at
from ropewalk.runtime.archive.layout import Moment


def test_a_time_before_the_first_record_of_a_splits_new_log_can_be_restored():
    first, checksum = encode_record(Record(Kind.TERM, 1, 1, 30, Head(), b"w" * 16))
    parent = Reached(Position(7), MailCounts({}, {}, {}), checksum=b"c" * 16, logs=2, dormant=1)
    child = Reached(Position(1), MailCounts({}, {}, {}), checksum=checksum)
    before, after = Moment(10, {"shop/0": parent}), Moment(40, {"shop/0": parent, "shop/1": child})
    moment = cut_at(20, before, after, {"shop/1": [first]})
    assert {log: at.position for log, at in moment.cut.items()} == {"shop/0": 7, "shop/1": 0}
    assert confirmed_ns(moment, {"shop/1": [first]}) == 20
