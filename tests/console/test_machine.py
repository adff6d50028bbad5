"""The console's own log: who may sign in, and what is noted of each action."""

import msgspec
import pytest

from ropewalk.console.limits import ACTIONS_KEPT, CHANGES_KEPT, INVITATION_S, SESSION_S, SESSIONS_MAX
from ropewalk.console.machine import VERSION, answer, apply
from ropewalk.console.messages import (
    Action,
    Begin,
    Begun,
    Change,
    Command,
    End,
    GetAction,
    GetVisitor,
    Invitation,
    Invite,
    ListActions,
    ListChanges,
    ListUsers,
    Refused,
    Remove,
    Reply,
    Role,
    Seen,
    SignIn,
    SignOut,
    Tell,
    Value,
    Visitor,
)
from ropewalk.core.chain import Position
from ropewalk.core.keyed import Entry

S = 10**9


class Log:
    """The state after some commands."""

    def __init__(self) -> None:
        self.state: dict[str, Value] = {}
        self.now_s = 1_000
        self.version = VERSION

    def tell(self, command: Command) -> Reply:
        applied = apply(self.state, Entry(command, self.now_s * S, Position(1), version=self.version))
        for key, value in applied.writes.items():
            if value is None:
                self.state.pop(key, None)
            else:
                self.state[key] = value
        return applied.reply  # type: ignore[return-value]

    def ask(self, query: object) -> object:
        return answer(self.state, query)  # type: ignore[arg-type]

    def sign_in(self, name: str, role: Role, session: str) -> None:
        self.tell(Invite(f"link of {session}", name, role, "root"))
        assert self.tell(SignIn(f"link of {session}", session)) == Visitor(name, role)

    def visitor(self, session: str) -> object:
        return self.ask(GetVisitor(session, self.now_s * S))


@pytest.fixture
def log() -> Log:
    return Log()


def reason(reply: object) -> str:
    assert isinstance(reply, Refused), reply
    return reply.reason


def test_a_link_signs_in_once_and_only_in_time(log: Log) -> None:
    log.sign_in("ada", Role.ADMIN, "s1")
    assert reason(log.tell(SignIn("link of s1", "s2"))) == "unknown_invitation"
    log.tell(Invite("late", "eve", Role.VIEWER, "root"))
    log.now_s += INVITATION_S
    assert reason(log.tell(SignIn("late", "s3"))) == "expired"
    assert log.visitor("s3") is None


def test_a_session_ends_by_itself_and_when_somebody_signs_out(log: Log) -> None:
    log.sign_in("ada", Role.VIEWER, "s1")
    log.sign_in("ada", Role.VIEWER, "s2")
    log.tell(SignOut("s2"))
    assert (log.visitor("s1"), log.visitor("s2")) == (Visitor("ada", Role.VIEWER), None)
    log.now_s += SESSION_S
    assert log.visitor("s1") is None


def test_the_oldest_of_too_many_sessions_ends(log: Log) -> None:
    for number in range(SESSIONS_MAX + 1):
        log.sign_in("ada", Role.VIEWER, f"s{number}")
    assert log.visitor("s0") is None
    assert log.visitor("s1") is not None


def test_a_removed_user_can_do_nothing_with_any_session_or_link(log: Log) -> None:
    log.sign_in("eve", Role.OPERATOR, "s1")
    log.tell(Invite("other", "eve", Role.OPERATOR, "root"))
    log.tell(Remove("eve", "root"))
    assert (log.visitor("s1"), log.ask(ListUsers())) == (None, [])
    assert reason(log.tell(SignIn("other", "s2"))) == "unknown_invitation"
    assert reason(log.tell(Begin("k", "s1", "retry", "t1", "because"))) == "not_signed_in"
    assert reason(log.tell(Remove("eve", "root"))) == "unknown_user"


@pytest.mark.parametrize("role", [Role.VIEWER, Role.OPERATOR])
def test_only_admins_see_to_users(log: Log, role: Role) -> None:
    log.sign_in("eve", role, "s1")
    assert reason(log.tell(Invite("x", "eve", Role.ADMIN, session="s1"))) == "may_not"
    assert reason(log.tell(Remove("eve", session="s1"))) == "may_not"
    assert reason(log.tell(Invite("x", "eve", Role.ADMIN, session="none"))) == "not_signed_in"
    assert log.visitor("s1") == Visitor("eve", role)


def test_an_invitation_lowers_the_role_of_a_user_at_once(log: Log) -> None:
    log.sign_in("ada", Role.ADMIN, "s1")
    log.sign_in("eve", Role.ADMIN, "s2")
    log.tell(Invite("x", "eve", Role.VIEWER, session="s1"))
    assert log.visitor("s2") == Visitor("eve", Role.VIEWER)
    assert log.ask(ListActions(limit=1)) == [
        Action(
            3,
            log.now_s * S,
            "ada",
            "invite",
            "eve",
            "",
            "eve got a link, and the role has changed from admin to viewer.",
        )
    ]


def test_a_higher_role_applies_when_its_link_is_used_unless_a_newer_link_has_another(log: Log) -> None:
    log.sign_in("eve", Role.VIEWER, "s1")
    log.tell(Invite("mistake", "eve", Role.ADMIN, "root"))
    log.tell(Invite("meant", "eve", Role.OPERATOR, "root"))
    assert reason(log.tell(SignIn("mistake", "s2"))) == "unknown_invitation"
    assert log.visitor("s1") == Visitor("eve", Role.VIEWER)
    assert log.tell(SignIn("meant", "s2")) == log.visitor("s1") == Visitor("eve", Role.OPERATOR)


@pytest.mark.parametrize("leave", [Invite("x", "ada", Role.OPERATOR, session="s1"), Remove("ada", session="s1")])
def test_an_admin_steps_down_only_if_another_is_signed_in(log: Log, leave: Command) -> None:
    log.sign_in("ada", Role.ADMIN, "s1")
    log.tell(Invite("link", "bob", Role.ADMIN, session="s1"))
    assert reason(log.tell(leave)) == "last_admin"
    log.tell(SignIn("link", "s2"))
    log.tell(leave)
    assert log.visitor("s1") != Visitor("ada", Role.ADMIN)


def test_records_of_version_1_change_any_role_at_once(log: Log) -> None:
    log.version = 1
    log.sign_in("ada", Role.VIEWER, "s1")
    log.tell(Invite("x", "ada", Role.ADMIN, "root"))
    assert log.visitor("s1") == Visitor("ada", Role.ADMIN)
    log.tell(Remove("ada", session="s1"))
    assert log.visitor("s1") is None


@pytest.mark.parametrize(
    ("stored", "promotion"),
    [
        (b"\x83\xa4type\xaaInvitation\xa4name\xa3ada\xa8until_ns\x07", None),
        (b"\x84\xa4type\xaaInvitation\xa4name\xa3ada\xa8until_ns\x07\xa9promotion\xa5admin", Role.ADMIN),
    ],
    ids=["version 1", "version 2"],
)
def test_stored_invitations_keep_their_bytes(stored: bytes, promotion: Role | None) -> None:
    assert msgspec.msgpack.decode(stored, type=Value) == Invitation("ada", 7, promotion)
    assert msgspec.msgpack.encode(Invitation("ada", 7, promotion)) == stored


@pytest.mark.parametrize("name", ["", " ada", "a/b", "a\n", "x" * 65])
def test_a_name_that_nobody_can_have_is_refused(log: Log, name: str) -> None:
    assert reason(log.tell(Invite("x", name, Role.VIEWER, "root"))) == "bad_name"
    assert log.state == {}


def test_an_action_is_begun_once_for_each_key_and_keeps_its_first_result(log: Log) -> None:
    log.sign_in("ada", Role.OPERATOR, "s1")
    first = log.tell(Begin("k1", "s1", "retry", "t1", " because "))
    assert isinstance(first, Begun)
    assert (first.is_new, first.action.who, first.action.why) == (True, "ada", "because")
    again = log.tell(Begin("k1", "s1", "retry", "t1", "because"))
    assert again == Begun(first.action, is_new=False)
    assert reason(log.tell(Begin("k1", "s1", "retry", "t2", "because"))) == "key_used"
    log.tell(End("k1", "done"))
    log.tell(End("k1", "not done", has_failed=True))
    found = log.ask(GetAction("k1"))
    assert isinstance(found, Action)
    assert (found.result, found.has_failed) == ("done", False)


def test_viewers_can_not_act_and_nobody_without_a_reason(log: Log) -> None:
    log.sign_in("eve", Role.VIEWER, "s1")
    log.sign_in("ada", Role.OPERATOR, "s2")
    assert reason(log.tell(Begin("k1", "s1", "retry", "t1", "because"))) == "may_not"
    assert reason(log.tell(Begin("k1", "s2", "retry", "t1", "  "))) == "bad_why"
    assert log.ask(GetAction("k1")) is None


def test_actions_come_in_pages_the_newest_first_and_the_oldest_are_forgotten(log: Log) -> None:
    log.sign_in("ada", Role.OPERATOR, "s1")
    for number in range(ACTIONS_KEPT + 5):
        log.tell(Begin(f"k{number}", "s1", "retry", f"t{number}", "because"))
    page = log.ask(ListActions(limit=2))
    assert isinstance(page, list)
    assert [each.subject for each in page] == [f"t{ACTIONS_KEPT + 4}", f"t{ACTIONS_KEPT + 3}"]
    following = log.ask(ListActions(page[-1].number, 1))
    assert isinstance(following, list)
    assert [each.subject for each in following] == [f"t{ACTIONS_KEPT + 2}"]
    assert sum(isinstance(each, Action) for each in log.state.values()) == ACTIONS_KEPT


def test_changes_are_listed_since_a_time_and_bounded(log: Log) -> None:
    log.tell(Tell(Seen(), ["a stopped answering"]))
    log.now_s += 60
    log.tell(Tell(Seen(), ["a is back", "b has started"]))
    listed = log.ask(ListChanges(log.now_s * S))
    assert listed == [Change(log.now_s * S, "b has started"), Change(log.now_s * S, "a is back")]
    for _ in range(CHANGES_KEPT):
        log.tell(Tell(Seen(), ["again"]))
    assert sum(isinstance(each, Change) for each in log.state.values()) == CHANGES_KEPT
