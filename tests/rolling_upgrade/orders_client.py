"""A program of either release that uses `orders` by `app.connect` and `enqueue_in`, on request.

Its arguments are its port, the database's URL, and the nodes' URLs. A connection brings one request, as a JSON line.
"""

import asyncio
import sys
from decimal import Decimal
from importlib import import_module

import msgspec
import psycopg

from ropewalk import Refuse
from ropewalk.errors import NotAccepted, OutcomeUnknown

DEADLINE_S = 5
ADD_CREDIT = "INSERT INTO customer VALUES (%s, 1) ON CONFLICT (id) DO UPDATE SET credit = customer.credit + 1"


def is_approved(number):
    return number % 3 > 0


def connected(*urls):
    """Return a copy of the app's module, because an app has one connection at a time."""
    sys.modules.pop("orders", None)
    code = import_module("orders")
    code.app.connect(*urls)
    return code


async def perform(code, database, action, number):
    order = code.Order(number, Decimal(f"{number}.10"), [])
    run, decision = code.fulfil.run_with_id(f"fulfil:{number}"), code.Decision(is_approved(number))
    match action:
        case "place":
            return await code.place.using(key=f"call-{number}", deadline_s=DEADLINE_S).call(order)
        case "find":
            return await code.find.using(deadline_s=DEADLINE_S).call(number)
        case "decide":
            decide = code.decide.using(key=f"decide-{number}", deadline_s=DEADLINE_S)
            return await decide.call(number, decision)
        case "signal":
            try:
                await run.answer("decision", decision)
            except Refuse as refusal:
                assert refusal.code in ("answered", "ended"), refusal  # noqa: PT017
        case "quote":
            return await code.quote.using(key=str(number)).call(order)
        case "result":
            try:
                return (await run.result(timeout_s=DEADLINE_S)).price
            except Refuse as refusal:
                return refusal.code
        case "bill":
            with database.transaction():
                database.execute(ADD_CREDIT, [number])
                code.bill.using(key=str(number)).enqueue_in(database, order)
                if number % 5 == 0:  # The call must wait for these later writes.
                    database.execute("INSERT INTO customer VALUES (%s, 0)", [-1 - number])
                    database.execute("DELETE FROM customer WHERE id = %s", [-1 - number])
    return None


async def main(port, database_url, *urls):
    copies = [*map(connected, urls), connected(*urls)]

    async def answer(reader, writer):
        node, action, number = msgspec.json.decode(await reader.readline())
        try:
            writer.write(msgspec.json.encode({"result": await perform(copies[node], database, action, number)}))
        except (NotAccepted, OutcomeUnknown) as error:
            writer.write(msgspec.json.encode({"retry": str(error)}))
        finally:
            writer.close()

    with psycopg.connect(database_url, autocommit=True) as database:
        await (await asyncio.start_server(answer, "127.0.0.1", port)).serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
