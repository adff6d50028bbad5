"""What a reader has heard of a log decides which copies are still true."""

from hypothesis import given
from hypothesis import strategies as st

from ropewalk.storage.indexes.change_log import EVERYTHING, START, Change, Changes, Mark


def changes(*subjects: str, begin: Mark = START, kept: int = 1_000) -> Changes:
    heard = Changes(begin, subjects_kept=kept)
    for number, subject in enumerate(subjects, start=begin.number + 1):
        heard.hear(Change(mark(number), [subject]))
    return heard


def mark(number: int) -> Mark:
    return Mark(number, 1_000 * number)


def test_a_copy_is_true_until_its_subject_changes() -> None:
    heard = changes("roses", "tulips")
    assert [heard.includes(mark(1), each) for each in ("roses", "tulips", "lilies")] == [True, False, True]
    assert heard.includes(mark(2), "tulips")


def test_every_event_changes_what_is_about_everything() -> None:
    heard = changes("roses", "tulips")
    assert [heard.includes(each, EVERYTHING) for each in (START, mark(1), mark(2))] == [False, False, True]


def test_a_copy_of_another_log_with_the_same_numbers_is_not_true() -> None:
    assert not changes("roses", "tulips").includes(Mark(2, 5), "lilies")
    assert not changes().includes(mark(1), "lilies")


def test_a_copy_from_before_what_is_remembered_is_loaded_again() -> None:
    begun = changes("roses", begin=mark(7))
    assert [begun.includes(mark(number), "lilies") for number in (6, 7, 8, 9)] == [False, True, True, False]
    begun.begin_at(mark(9))
    assert [begun.includes(mark(number), "lilies") for number in (7, 8, 9)] == [False, False, True]


@given(st.lists(st.sampled_from("abc"), max_size=30), st.integers(2, 20))
def test_whatever_is_forgotten_no_old_copy_is_taken_for_true(subjects: list[str], kept: int) -> None:
    heard = changes(*subjects, kept=kept)
    for number in range(len(subjects) + 1):
        for subject in "abc":
            is_true = subject not in subjects[number:]
            assert is_true or not heard.includes(mark(number), subject)
    assert heard.includes(heard.last, EVERYTHING)
    assert len(heard._times) <= kept // 2 + 1
