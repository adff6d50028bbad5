"""The console shows an app's rows and timers, without private fields."""

import asyncio
import re
from datetime import date, timedelta

import msgspec

from ropewalk import App
from ropewalk.coordination.private_fields import HIDDEN
from tests.console.consoles import JSON, consoled

GUESTS = 130


class Guest(msgspec.Struct, rename="camel"):
    id: int
    mail_address: str
    day: date


def hotel():
    app = App("hotel", partitions=2)
    guests = app.table(Guest, partition_by="id", private=["mail_address"])
    guests.index("day", order="-id")
    guests.index(name="by_mail", key=lambda guest: guest.mail_address)

    @app.command(partition_by="id")
    def arrive(id: int, mail_address: str) -> None:
        guests.put(Guest(id, mail_address, date(2026, 1, 1 + id % 2)))
        arrive.using(after=timedelta(days=GUESTS - id)).enqueue(id, mail_address)

    return app.service()


def test_rows_are_found_by_key_and_by_index_and_private_fields_never_leave():
    async def main():
        async with consoled(hotel()) as opened:
            arrivals = [
                {"name": "arrive", "arguments": {"id": n, "mail_address": f"guest{n}@example.org"}}
                for n in range(GUESTS)
            ]
            (await opened.http.post("/commands", json=arrivals)).raise_for_status()

            async def ids(**query):
                page = await opened.data("/tables/hotel/Guest", **query)
                return [row["id"] for row in page["rows"]], page["next"]

            assert [each["rows"] for each in await opened.data("/tables")] == [GUESTS]
            first, after = await ids()
            assert (first, await ids(after=after)) == (list(range(100)), (list(range(100, GUESTS)), None))
            assert await ids(v0="7") == ([7], None)
            assert await ids(index="by_day_id", v0="2026-01-02") == (list(range(GUESTS - 1, 0, -2)), None)
            assert await ids(index="by_day_id", v0="2026-01-02", v1="7") == ([7], None)
            assert await ids(index="by_mail", v0="guest9@example.org") == ([9], None)
            timers = (await opened.data("/timers"))["timers"]
            assert timers[0]["arguments"] == {"id": GUESTS - 1, "mail_address": HIDDEN}
            for path in ("/tables/hotel/Guest?index=by_mail", "/tables/hotel/Guest?v0=7", "/timers"):
                for headers in ({}, JSON):
                    page = await opened.http.get(f"/console{path}", headers=headers)
                    assert page.status_code == 200
                    assert "example.org" not in page.text
                    assert b"example.org".hex() not in page.text
            assert (await opened.http.get("/console/find?q=7")).headers["location"].count("/hotel/Guest/") == 1
            for query, status in [("after=zz", 400), ("after=h00", 400), ("v1=1", 400), ("index=no", 404)]:
                assert (await opened.http.get(f"/console/tables/hotel/Guest?{query}")).status_code == status
            menu = re.search("<nav.*</nav>", (await opened.http.get("/console")).text)[0]
            places = re.findall('href="/console/([a-z]+)"', menu)
            assert places == ["errors", "services", "tables", "timers", "traces", "nodes", "actions"]

    asyncio.run(main())
