"""A program that has written data on release 0.4.0, which enforced none of SQLModel's constraints."""

from types import SimpleNamespace

from pydantic import BaseModel
from sqlmodel import Field, SQLModel

from ropewalk import App, Refuse

KEYS = range(1, 9)


class Debt(BaseModel):
    id: int
    open: int
    original: int = 0

    def __init__(self, **fields):
        super().__init__(**fields)
        self.original = self.open


class Bookcase(SQLModel, table=True):
    id: int = Field(primary_key=True)


class Tome(SQLModel, table=True):
    id: int = Field(primary_key=True)
    mark: str = Field(unique=True)
    bookcase: int | None = Field(None, foreign_key="bookcase.id", ondelete="CASCADE")


def library():
    app = App("library")
    debts, bookcases, tomes = app.table(Debt, derived=[]), app.table(Bookcase), app.table(Tome)
    by_open = debts.index("open")

    @app.command
    def fill() -> None:
        for key in KEYS:
            debts.add(Debt(id=key, open=50))
            tomes.add(Tome(id=key, mark=f"m{key}", bookcase=bookcases.add(Bookcase(id=key)).id))

    @app.command
    def change(id: int) -> bool:
        debts[id].open = 20
        del bookcases[id]
        try:
            tomes.add(Tome(id=0, mark=f"m{KEYS[-1]}"))
        except Refuse:
            return True
        del tomes[0]
        return False

    @app.query
    def look(id: int) -> list[bool]:
        return [debts[id].original == 50, id not in tomes, str(id) in debts, bool(by_open.find("20"))]

    def rules_are_on(key):
        """Use up a key, and return the set of the answers of all rules."""
        return {change.call_sync(key), *look.call_sync(key)}

    return SimpleNamespace(app=app, fill=fill, rules_are_on=rules_are_on)
