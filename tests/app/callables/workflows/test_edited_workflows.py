"""A deploy edits a workflow whose run has begun. The run goes on as expected, or is stuck before any harm."""

import textwrap
from contextlib import ExitStack, suppress
from itertools import count

import pytest

from ropewalk.coordination.workflows.flow import WorkflowUsageError
from ropewalk.coordination.workflows.messages import GetJournal, Operate
from ropewalk.coordination.workflows.queries import answer
from ropewalk.coordination.workflows.state import State, What
from ropewalk.coordination.workflows.timeline import is_acceptance
from ropewalk.core.codec import encode_value
from ropewalk.errors import Failed
from tests.app.node.effects.journals import state_of, view

PROGRAM = """
from uuid import uuid4
from ropewalk import App, Flow, Refuse, this_step

app, DAY = App("shop"), 86_400

def mail(text: str) -> None:
    effects.append(text)

@app.job
def letter(text: str) -> None:
    effects.append(text)

def quote(cents: int) -> int:
    return cents

def count_of(order: object) -> int:
    return 1

def charge(cents: int) -> None:
    if cents == 5_000 and "is_down" in globals():
        raise TimeoutError
    effects.append(cents)

{settings}

@app.workflow(reuse="never")
async def trial(flow: Flow) -> None:
{body}
"""

_FILES = count()


class Shop:
    """A run of `trial` in one `app.test()`, across deploys."""

    def __init__(self, folder, stack):
        self.effects, self._folder, self._stack, self.test = [], folder, stack, None

    def deploy(self, body, settings="", *, days=0):
        source = PROGRAM.format(body=textwrap.indent(body.replace("; ", "\n"), "    "), settings=settings)
        (path := self._folder / f"release_{next(_FILES)}.py").write_text(source)
        exec(compile(source, path, "exec"), names := {"__name__": "shop", "effects": self.effects})
        if self.test is None:
            self.test = self._stack.enter_context(names["app"].test())
            names["trial"].using(key="7").start_sync()
        else:
            self.test.restart(names["app"])
        self.advance(days)

    def advance(self, days):
        """Let time pass, but not so much that an ended run is forgotten."""
        for duration in [{"seconds": 2}, *[{"hours": 12}] * (2 * days), {"seconds": 9}]:
            if self.run.state in (State.RUNNING, State.COMPENSATING):
                with suppress(Failed, WorkflowUsageError):
                    self.test.advance(**duration)

    def retry(self, **options):
        self.test._worker._write_journal(Operate("trial:7", What.RETRIED, "ada", **options))
        self.advance(0)

    @property
    def run(self):
        return view(self.test, "trial:7").summary


@pytest.fixture
def shop(tmp_path):
    with ExitStack() as stack:
        yield Shop(tmp_path, stack)


WEEK = "await flow.sleep(7 * DAY)"


def sent(*texts):
    return "; ".join(f"await flow.do(mail, {text!r}); {WEEK}" for text in texts)


def looped(*texts):
    return f"for text in {texts}:;     await flow.do(mail, text);     {WEEK}"


@pytest.mark.parametrize(
    ("old", "new", "effects"),
    [
        (sent("Helo", "Bye"), sent("Hello", "Bye"), ["Helo", "Bye"]),
        (sent("Helo", "By"), sent("Hello", "Bye"), ["Helo", "Bye"]),
        (sent("Helo").replace("mail", "letter"), sent("Hello").replace("mail", "letter"), ["Helo"]),
        ("if DAY:;     await flow.do(mail, 'Helo'); " + WEEK, "if DAY:;     await flow.do(mail, 'Hi'); " + WEEK,
         ["Helo"]),
        ("for to in 'ab':;     await flow.do(mail, 'Helo ' + to, key=to); " + WEEK,
         "for to in 'ab':;     await flow.do(mail, 'Hello ' + to, key=to); " + WEEK, ["Helo a", "Helo b"]),
    ],
)  # fmt: skip
def test_a_run_goes_on_if_a_mail_that_it_has_sent_is_reworded(shop, old, new, effects):
    shop.deploy(old)
    shop.deploy(new, days=14)
    assert (shop.run.state, shop.effects) == (State.COMPLETED, effects)


def test_the_history_notes_each_accepted_change_once(shop):
    def notes():
        return [each.why.rpartition(": ")[2] for each in filter(is_acceptance, view(shop.test, "trial:7").journal)]

    shop.deploy(sent("Helo", "a", "b", "c", "d"))
    assert notes() == []
    shop.deploy(sent("Hello", "a", "b", "c", "d"), days=14)
    assert (notes(), shop.effects) == (["mail"], ["Helo", "a", "b"])
    shop.deploy(sent("Hi", "a", "b", "c", "d"), days=21)
    assert (notes(), shop.run.state) == (["mail", "mail"], State.COMPLETED)


def test_a_run_goes_on_if_a_setting_in_a_sent_mail_changes(shop):
    body = f"await flow.do(mail, SUBJECT); {WEEK}"
    shop.deploy(body, "SUBJECT = 'Helo'")
    shop.deploy(body, "SUBJECT = 'Hello'", days=7)
    assert (shop.run.state, shop.effects) == (State.COMPLETED, ["Helo"])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (sent("Hello", "Bye"), sent("Bye")),
        (sent("Hello", "Bye"), sent("Bye", "Come back")),
        (sent("Hello", "Bye"), sent("Bye", "Hello")),
        (sent("Bye"), sent("Hello", "Bye")),
        (looped("Hello", "Bye"), looped("Bye")),
        (f"await flow.do(quote, 1); {WEEK}", f"await flow.do(quote, 2); {WEEK}"),
        (f"await flow.do(mail, 'a', undo=mail); {WEEK}", f"await flow.do(mail, 'b', undo=mail); {WEEK}"),
        (f"await flow.do(mail, 'a', undo=mail); {WEEK}", f"await flow.do(mail, 'b'); {WEEK}"),
        (f"await flow.do(mail, str(uuid4())); {WEEK}",) * 2,
    ],
)
def test_a_run_is_stuck_if_a_step_with_other_arguments_may_be_another_or_may_matter(shop, old, new):
    shop.deploy(old)
    before = [*shop.effects]
    shop.deploy(new, days=7)
    assert (shop.run.state, shop.effects) == (State.STUCK, before)
    assert "was called with other arguments" in shop.run.stuck


@pytest.mark.parametrize("function", ["mail", "letter"])
def test_no_step_happens_twice_because_a_deploy_has_swapped_two_values(shop, function):
    body = f"await flow.do({function}, FIRST); {WEEK}; await flow.do({function}, SECOND)"
    shop.deploy(body, "FIRST, SECOND = 'ada', 'bob'")
    shop.deploy(body, "FIRST, SECOND = 'bob', 'ada'", days=7)
    assert (shop.effects, "shifted the steps" in shop.run.stuck) == (["ada"], True)


def test_a_step_in_doubt_does_not_happen_under_another_key_because_a_deploy_has_swapped_two_values(shop):
    body = "await flow.do(charge, FIRST); await flow.do(charge, SECOND)"
    shop.deploy(body, "FIRST, SECOND, is_down = 5_000, 300, True")
    shop.deploy(body, "FIRST, SECOND = 300, 5_000", days=1)
    assert (5_000 in shop.effects, "shifted the steps" in shop.run.stuck) == (False, True)


def test_the_first_of_two_equal_mails_may_be_reworded(shop):
    shop.deploy(sent("Pay", "Pay"))
    shop.deploy(sent("Please pay", "Pay"), days=14)
    assert (shop.run.state, shop.effects) == (State.COMPLETED, ["Pay", "Pay"])


@pytest.mark.parametrize(("upload", "publish"), [("mail", "letter"), ("letter", "mail")])
def test_a_later_step_gets_the_new_arguments_of_a_finished_one_only_if_that_is_accepted(shop, upload, publish):
    body = f"await flow.do({upload}, PATH); {WEEK}; await flow.do({publish}, PATH)"
    shop.deploy(body, "PATH = 'v1/7.pdf'")
    shop.deploy(body, "PATH = 'v2/7.pdf'", days=7)
    assert (shop.effects, f"{upload} was called with others" in shop.run.stuck) == (["v1/7.pdf"], True)
    shop.retry(accepts=True)
    assert (shop.run.state, shop.effects) == (State.COMPLETED, ["v1/7.pdf", "v2/7.pdf"])


@pytest.mark.parametrize(("guard", "published"), [("", "/v2/7.pdf"), (" if flow.version > 1 else OLD", "/v1/7.pdf")])
def test_a_step_that_has_not_begun_gets_the_arguments_that_todays_code_derives(shop, guard, published):
    body = f"path = PATH{guard}; await flow.do(mail, path); {WEEK}; await flow.do(letter, '/' + path)"
    shop.deploy(body, "PATH = OLD = 'v1/7.pdf'")
    shop.deploy(body, "PATH, OLD = 'v2/7.pdf', 'v1/7.pdf'", days=7)
    assert (shop.run.state, shop.effects) == (State.COMPLETED, ["v1/7.pdf", published])
    assert any(map(is_acceptance, view(shop.test, "trial:7").journal)) == (not guard)


@pytest.mark.parametrize(
    ("old", "new", "state"),
    [
        ("[{'a': 1, 'a0': None}, {'a': 2, 'a0': 0}]", "[{'a': 1}, {'a': 2}]", State.COMPLETED),
        ("{'a': 1, 'b': 2}", "{'a': 1}", State.STUCK),
        ("{'a': 1, 'b': 0}", "{'a': 0}", State.STUCK),
        ("0", "None", State.STUCK),
    ],
)
def test_only_an_empty_field_may_leave_the_arguments_of_a_recorded_step(shop, old, new, state):
    body = f"await flow.do(count_of, ORDER); {WEEK}"
    shop.deploy(body, f"ORDER = {old}")
    shop.deploy(body, f"ORDER = {new}", days=7)
    assert shop.run.state is state


def test_an_operator_accepts_all_changed_steps_at_once_but_no_later_change(shop):
    shop.deploy(looped("Helo", "Remindr", "By", "End"), days=7)
    shop.deploy(looped("Hello", "Reminder", "Bye", "End"), days=7)
    shop.retry()
    assert "Further changed steps: 1." in shop.run.stuck
    shop.retry(accepts=True)
    assert (shop.run.state, shop.effects) == (State.RUNNING, ["Helo", "Remindr", "Bye"])
    shop.deploy(looped("Reminder", "Bye", "End"), days=7)
    assert shop.run.stuck.startswith("Step mail was called with other arguments")


def test_an_accepted_change_of_a_step_is_not_yet_that_of_its_undo(shop):
    body = f"await flow.do(quote, CENTS, undo=charge); {WEEK}; raise Refuse('no')"
    shop.deploy(body, "CENTS = 1")
    shop.deploy(body, "CENTS = 2", days=7)
    shop.retry(accepts=True)
    assert ("the undo of quote has other arguments" in shop.run.stuck, shop.effects) == (True, [])
    shop.retry(accepts=True)
    assert (shop.run.state, shop.effects) == (State.COMPENSATED, [2])


TRIAL = "await flow.sleep(30 * DAY); await flow.do(charge, 5_000)"
IN_A_HELPER = "async def steps():;     {}; await steps()"


def in_a_helper(body):
    return IN_A_HELPER.format(body.replace("; ", ";     "))


@pytest.mark.parametrize("written", [str, in_a_helper])
@pytest.mark.parametrize(
    ("day", "new", "effects"),
    [
        (1, TRIAL.replace("30", "45"), [5_000]),
        (1, f"{TRIAL}; await flow.sleep(5); await flow.do(charge, 300)", [5_000, 300]),
        (1, TRIAL.replace("; ", "; await flow.do(charge, 300); "), [300, 5_000]),
        (1, "if DAY:;     await flow.sleep(45 * DAY); else:;     " + TRIAL, [5_000]),
        (30, TRIAL.replace("5_000", "4_000"), [4_000]),
        (30, TRIAL.replace("30", "45").replace("5_000", "4_000") + "; await flow.sleep(5); await flow.do(charge, 3)",
         [4_000, 3]),
    ],
)  # fmt: skip
def test_changed_lengths_mended_arguments_and_appended_steps_need_no_version(shop, written, day, new, effects):
    shop.deploy(written(TRIAL), "is_down = True", days=day)
    shop.deploy(written(new), days=31 - day)
    assert (shop.run.state, shop.effects) == (State.COMPLETED, effects)


def test_one_of_two_equal_sleeps_may_get_another_length(shop):
    shop.deploy(f"{WEEK}; {WEEK}")
    shop.deploy(f"await flow.sleep(DAY); {WEEK}", days=14)
    assert shop.run.state is State.COMPLETED


@pytest.mark.parametrize("written", [str, in_a_helper])
@pytest.mark.parametrize(
    ("day", "new"),
    [(1, f"await flow.sleep(5); {TRIAL}"), (30, TRIAL.replace("; ", "; await flow.do(charge, 300); "))],
)
def test_an_inserted_step_does_not_make_a_begun_one_happen_again_unless_that_is_accepted(shop, written, day, new):
    shop.deploy(written(TRIAL), "is_down = True", days=day)
    shop.deploy(written(new), days=31 - day)
    assert ("shifted the steps" in shop.run.stuck, 5_000 in shop.effects) == (True, False)
    for _ in range(2):
        shop.retry(accepts=True)
    shop.advance(31)
    assert shop.effects.count(5_000) == 1


def test_a_removed_sleep_does_not_shorten_the_next(shop):
    shop.deploy(f"await flow.sleep(60); {TRIAL}")
    shop.deploy(TRIAL, days=1)
    assert ("shifted the steps" in shop.run.stuck, shop.effects) == (True, [])


def test_a_run_from_before_call_sites_takes_other_lengths_and_needs_an_operator_for_other_words(shop, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("ropewalk.coordination.workflows.service.VERSION", 14)
        shop.deploy(sent("Helo"))
    assert not any(each.outline for each in entries_of(shop))
    shop.deploy("await flow.do(mail, 'Hello'); await flow.sleep(DAY)", days=7)
    assert shop.run.state is State.STUCK
    shop.retry(accepts=True)
    assert (shop.run.state, shop.effects) == (State.COMPLETED, ["Helo"])


def entries_of(shop):
    return answer(state_of(shop.test), GetJournal("trial:7")).entries[::-1]


def test_the_stored_outlines_of_version_15_stay(shop):
    shop.deploy("await flow.do(count_of, {'a': 1, 'b': None}); " + looped("Hello") + "; await flow.do(mail, 'Bye')")
    assert [encode_value(each.outline).hex() for each in entries_of(shop)[1:]] == [
        "82a963616c6c5f73697465c4060000218490dfab6c65616e5f646967657374c408eefd361e9258bf33",
        "81a963616c6c5f73697465c40a00023ea2d9465ad779cb",
        "82a963616c6c5f73697465c4060002d754e678a96c656e6774685f6e73cf0002260ff9290000",
    ]
