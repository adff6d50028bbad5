"""A cut: nobody has accepted what was not sent, or forgotten what was not accepted."""

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.consistent_cut import Reached, check_cut, is_closed
from ropewalk.core.mailbox import MailCounts
from ropewalk.errors import Damaged


def cut(*, sent: int, settled: int, accepted: int) -> dict[str, Reached]:
    """Two partitions, of which one sends and the other accepts; both have mail with one that is not in the cut."""
    sender = MailCounts({"other/0": 9}, {"bank/1": sent, "other/0": 1}, {"bank/1": settled, "other/0": 1})
    receiver = MailCounts({"bank/0": accepted, "other/0": 9}, {}, {})
    return {"bank/0": Reached(Position(5), sender), "bank/1": Reached(Position(7), receiver)}


@pytest.mark.parametrize(("sent", "settled", "accepted"), [(0, 0, 0), (3, 0, 0), (3, 0, 3), (3, 2, 2), (3, 3, 3)])
def test_the_state_of_one_moment_is_accepted(sent: int, settled: int, accepted: int) -> None:
    check_cut(cut(sent=sent, settled=settled, accepted=accepted))


def test_a_receiver_that_is_ahead_of_its_sender_is_noticed() -> None:
    with pytest.raises(Damaged, match="bank/1 has received 4 messages from bank/0, which has sent only 3"):
        check_cut(cut(sent=3, settled=0, accepted=4))


def test_a_sender_that_has_forgotten_what_its_receiver_lacks_is_noticed() -> None:
    with pytest.raises(Damaged, match="bank/0 has removed 2 messages to bank/1, which has received only 1"):
        check_cut(cut(sent=3, settled=2, accepted=1))


@pytest.mark.parametrize("logs", [0, 3])
def test_a_cut_is_closed_only_if_a_companion_knows_the_log_to_which_its_app_has_sent(logs: int) -> None:
    app = Reached(Position(5), MailCounts({}, {"shop-jobs/2": 1}, {}))
    queue = Reached(Position(7), MailCounts({}, {}, {}), logs=logs)
    assert is_closed({"shop/0": app, "shop-jobs/0": queue}) == bool(logs)
