"""What is not known is not said to hold."""

from ropewalk.testing.promises import OF_SERVICES, Promise, State, states


def test_if_one_promise_is_broken_the_others_are_unknown() -> None:
    found = states(broken=Promise.KEPT, undecided=[Promise.READS])
    assert found[Promise.KEPT] is State.BROKEN
    assert {found[each] for each in OF_SERVICES if each is not Promise.KEPT} == {State.UNKNOWN}


def test_what_could_not_be_decided_is_unknown_and_the_rest_holds() -> None:
    found = states(broken=None, undecided=[Promise.READS])
    assert [each for each, state in found.items() if state is State.UNKNOWN] == [Promise.READS]
    assert State.BROKEN not in found.values()
