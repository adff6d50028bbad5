"""Console logins: inviting and removing users, signing in and signing out.

Checked by: tests/console/test_access.py
"""

from collections.abc import Mapping
from typing import NamedTuple

from ropewalk.console.access import hash_of, new_token
from ropewalk.console.actions import own_of, refused
from ropewalk.console.layout import Section, Shown, heading
from ropewalk.console.machine import NOT_SIGNED_IN
from ropewalk.console.markup import el, joined, link
from ropewalk.console.messages import Invite, ListUsers, Refused, Remove, Role, SignIn, SignOut, User
from ropewalk.console.pages.request import Asked, Desk
from ropewalk.http.companions import ask_as
from ropewalk.http.problems import bad_request


class Invited(NamedTuple):
    """An invited user's name and role, and the token of the invitation link."""

    name: str
    role: Role
    token: str


async def invite(desk: Desk, asked: Asked, form: Mapping[str, str]) -> Invited:
    """Invite a user. Without a role, a user keeps theirs, and a new one is a viewer.

    Raises Problem if the caller is not an admin, or the name or role is invalid.
    """
    _check_known(asked)
    name, role = form.get("name", "").strip(), form.get("role", "")
    if not role:
        users = await ask_as(own_of(desk), ListUsers(), list[User])
        role = next((each.role for each in users if each.name == name), Role.VIEWER)
    if role not in [*Role]:
        raise bad_request(f"Invalid role {role!r}. Use {', '.join(Role)}.")
    invited = Invited(name, Role(role), new_token())
    command = Invite(hash_of(invited.token), name, invited.role, asked.entered.by, asked.entered.session)
    await _submit(desk, command)
    return invited


async def remove(desk: Desk, asked: Asked, name: str) -> None:
    """Remove a user. Raises Problem if the caller is not an admin, or there is no such user."""
    _check_known(asked)
    await _submit(desk, Remove(name, asked.entered.by, asked.entered.session))


async def sign_in(desk: Desk, asked: Asked) -> str:
    """Redeem the invitation in the path, and return a new session token.

    Raises Problem if the invitation is unknown, used or expired.
    """
    token = new_token()
    await _submit(desk, SignIn(hash_of(asked.one("invitation")), hash_of(token)))
    return token


async def sign_out(desk: Desk, asked: Asked) -> None:
    """End the request's session, if it has one."""
    if asked.entered.session:
        await own_of(desk).call(SignOut(asked.entered.session))


def page_with(invited: Invited, address: str) -> Shown:
    """Return the page that shows an invitation link. The link is shown only once."""
    lead = f"It signs in once, as {invited.role}, within 10 minutes. It is not shown again."
    back = el("p", el("a", "Back to the users", href=link("users")))
    body = joined([heading(f"Send this link to {invited.name}", lead=lead), el("p", el("code", address)), back])
    return Shown("Users", {}, [Section("link", body, "whole")], "users", is_live=False)


def sign_in_page(asked: Asked) -> Shown:
    """Return the sign-in page. An invitation needs a button press, since link previewers open links too."""
    if asked.path:
        button = el("button", "Sign in", class_="first")
        form = el("form", button, method="post", action=link("sign-in", asked.one("invitation")))
        body = joined([heading("Sign in", lead="This link works once."), el("div", form, class_="pages")])
    else:
        lead = "Ask an admin for a link. On the node's own machine, `ropewalk console invite NAME` prints one."
        if asked.entered.caller is not None:
            lead = "Ask an admin for a link. With an admin's API key, `ropewalk console invite NAME` prints one."
        body = heading("Sign in", lead=lead)
    return Shown("Sign in", {}, [Section("sign-in", body, "whole")], "-", is_live=False)


async def _submit(desk: Desk, command: Invite | Remove | SignIn) -> None:
    reply = (await own_of(desk).call(command)).value
    if isinstance(reply, Refused):
        raise refused(reply)


def _check_known(asked: Asked) -> None:
    """Raise Problem unless the caller is signed in or has the node's local key."""
    if not (asked.entered.session or asked.entered.by):
        raise refused(NOT_SIGNED_IN)
