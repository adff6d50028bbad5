"""After a refusal for overload, a follower sends no more than its leader had accepted."""

from ropewalk.errors import NotAccepted
from ropewalk.net.resilience.admission import Priority
from ropewalk.runtime.calls.overload_window import OverloadWindow


def refused_window():
    """Return a window of whose 100 interactive requests the leader has refused 40, at the time 0."""
    window = OverloadWindow()
    assert window.admit(100, Priority.INTERACTIVE, 0.0) == 100
    window.note_refusals(NotAccepted("Overloaded.", retry_after_s=0.05), 40, Priority.INTERACTIVE, 0.0)
    window.unanswered -= 40
    return window


def test_each_answer_makes_room_for_one_request():
    window = refused_window()
    assert window.admit(40, Priority.INTERACTIVE, 0.01) == 0
    window.unanswered -= 25
    assert window.admit(40, Priority.BULK, 0.02) == 25


def test_a_more_important_request_is_left_to_the_leader():
    assert refused_window().admit(40, Priority.CRITICAL, 0.01) == 40


def test_the_limit_ends_when_the_leader_expects_to_have_room():
    assert refused_window().admit(40, Priority.INTERACTIVE, 0.05) == 40
