"""Members join a team through a model for creation, and each is invited in turn (after SQLModel)."""

from datetime import timedelta
from uuid import UUID, uuid4

from sqlalchemy.orm import registry
from sqlmodel import Field, SQLModel

from ropewalk import App, Flow, Refuse
from tests.app.ordinary.world import done, mail

app = App("invitations")


class Model(SQLModel, registry=registry()):
    pass


class Team(Model, table=True):
    id: str = Field(primary_key=True)


class MemberBase(Model):
    name: str = Field(index=True)
    team_id: str = Field(foreign_key="team.id", ondelete="CASCADE")


class Member(MemberBase, table=True):
    id: UUID = Field(default_factory=uuid4, primary_key=True)


teams, members = app.table(Team), app.table(Member)


@app.command
def create_member(member: MemberBase) -> Member:
    return members.add(Member.model_validate(member))


@app.workflow
async def invite(flow: Flow, wanted: list[MemberBase]) -> None:
    for item in wanted:
        try:
            member = await flow.do(create_member, item)
        except Refuse:
            continue
        await flow.do(mail, member.name, f"Your team is {member.team_id}.")
        await flow.sleep(timedelta(hours=4))


STUCK_IF_REWORDED = True


def begin(test):
    test.put(teams, Team(id="red"))
    invite.start_sync(
        [MemberBase(name=name, team_id=team) for name, team in (("ada", "red"), ("cy", "blue"), ("ben", "red"))]
    )


def meanwhile(test):
    invite.start_sync([MemberBase(name=name, team_id="red") for name in ("eve", "flo")])


def end(test):
    assert sorted(row.name for row in test.rows(members)) == done("mail") == ["ada", "ben", "eve", "flo"]
