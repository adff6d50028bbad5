"""An app that follows a table, and notes the row that each call sees."""

import msgspec

from ropewalk import App, Flow


class Customer(msgspec.Struct):
    id: int
    name: str


class Rental(msgspec.Struct):
    id: int
    note: str


def rentals(name="rentals", follows="customer", row=Customer, key="id", version=1, **options):
    app = App(name, schema_version=version)
    options.setdefault("left_behind", ["secret"])
    customers, notes = app.table(row, key=key, follows=follows, **options), app.table(Rental, key="id")

    @app.command
    def rent(note: str, customer: int = 0) -> None:
        notes.add(Rental(len(notes), note + (customers[customer].name if customer else "")))

    if not follows:

        @app.command
        def rename(id: int, name: str) -> None:
            customers[id].name = name

        app.rename = rename

    @app.job(reuse="same")
    def remind(note: str) -> None:
        rent.using(key=note).call_sync(note)

    @app.workflow
    async def collect(flow: Flow, note: str) -> None:
        await flow.do(rent, note)

    @app.query
    def rented() -> list[str]:
        return [each.note for each in notes]

    @app.query
    def rows() -> list[list[int | str]]:
        return [[*msgspec.structs.astuple(each)] for each in customers]

    vars(app).update(rent=rent, remind=remind, collect=collect, rented=rented.call_sync, rows=rows.call_sync)
    app.customers = customers
    return app


APP = rentals()
MOVED = rentals(follows=None)
