"""A deleted account can be restored for a day, and is then purged (after SQLModel)."""

from datetime import datetime, timedelta

from sqlalchemy.orm import registry
from sqlmodel import Field, SQLModel

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail, request

app = App("deletion")


class Model(SQLModel, registry=registry()):
    pass


class Account(Model, table=True):
    id: str = Field(primary_key=True)
    email: str = Field(unique=True)
    deleted_at: datetime | None = None


accounts = app.table(Account)


@app.command(internal=True)
def purge(id: str) -> bool:
    item = accounts[id]
    if item.deleted_at is not None:
        del accounts[id]
    return item.deleted_at is not None


def erase_files(account: Account) -> None:
    request("bucket", account.id)


@app.workflow
async def retire(flow: Flow, account: Account) -> None:
    await flow.do(mail, account.id, f"Your account {account.email} will be deleted.")
    await flow.sleep(timedelta(days=1))
    if await flow.do(purge, account.id):
        await flow.do(erase_files, account)


@app.command
def delete(id: str) -> None:
    accounts[id].deleted_at = app.now()
    retire.enqueue(accounts[id])


@app.command
def restore(id: str) -> None:
    accounts[id].sqlmodel_update({"deleted_at": None})


def begin(test):
    test.put(accounts, *(Account(id=name, email=f"{name}@example.org") for name in ("ada", "ben", "cy", "eve")))
    delete.call_sync("ada")
    delete.call_sync("ben")


def meanwhile(test):
    restore.call_sync("ada")
    delete.call_sync("cy")


def end(test):
    assert ([row.id for row in test.rows(accounts)], done("bucket")) == (["ada", "eve"], ["ben", "cy"])
