"""A hook can't break the bound of a nested field."""

import pytest
from pydantic import BaseModel, Field, model_validator

from ropewalk import App, Refuse


class Balance(BaseModel):
    cents: int = Field(0, ge=0)


class Account(BaseModel):
    id: int
    first: int = 0
    second: int = 0
    main: Balance = Balance()
    others: list[Balance] = [Balance()]

    @model_validator(mode="after")
    def copy_amounts(self):
        self.main.cents, self.others[0].cents = self.first, self.second
        return self


@pytest.mark.parametrize(("name", "path"), [("first", "main.cents"), ("second", "others.cents")])
def test_a_hook_s_assignment_to_a_nested_field_is_checked(name, path):
    app = App("bank")
    accounts = app.table(Account, derived=["main", "others"])

    @app.command
    def assign(cents: int) -> int:
        setattr(accounts[1], name, cents)
        return cents

    with app.test() as test:
        test.put(accounts, Account(id=1))
        assign.call_sync(5)
        with pytest.raises(Refuse, match=f"invalid_row.*`{path}`"):
            assign.call_sync(-1)
        [row] = test.rows(accounts)
        assert row.main.cents + row.others[0].cents == 5
