"""A route registers a user, and a drip of mails follows in the background (after FastAPI)."""

from datetime import datetime, timedelta

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

from ropewalk import App, Flow, Refuse
from tests.app.embedding.test_web import TestClient
from tests.app.ordinary.world import done, mail

app = App("api")


class UserIn(BaseModel):
    name: str
    email: str


class User(UserIn):
    joined: datetime


class EmailTaken(Refuse):
    def __init__(self, email: str) -> None:
        super().__init__("email_taken")
        self.email = email


users = app.table(User, key="email")
users.unique("name")
api = FastAPI()


@app.workflow
async def onboard(flow: Flow, user: User) -> None:
    await flow.do(mail, user.name, "Your account is ready.")
    await flow.sleep(timedelta(days=1))
    await flow.do(mail, user.name, "Your first steps")


@app.command
def register(user: UserIn) -> User:
    if users.get(user.email):
        raise EmailTaken(user.email)
    item = users.add(User(**user.model_dump(), joined=app.now()))
    onboard.enqueue(item)
    return item


@api.post("/users", status_code=201)
def create_user(user: UserIn) -> User:
    try:
        return register.call_sync(user)
    except EmailTaken as error:
        raise HTTPException(400, f"{error.email} is taken.") from error


def sign_up(name):
    return TestClient(api).post("/users", json={"name": name, "email": f"{name}@example.org"})


def begin(test):
    assert [sign_up(name).status_code for name in ("ada", "ben")] == [201, 201]


def meanwhile(test):
    assert sign_up("cy").status_code == 201


def end(test):
    assert sign_up("ada").json() == {"detail": "ada@example.org is taken."}
    assert done("mail") == ["ada", "ada", "ben", "ben", "cy", "cy"]
