"""The two releases of `tests.deploys.rollout`. The second adds a field, a table and a job."""

from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App


def release(is_new):
    app = App("shop")

    @dataclass
    class Order:
        id: int
        visits: int = 0
        confirmations: int = 0
        if is_new:
            note: str = ""

    orders = app.table(Order)

    @app.command
    def note_confirmation(id: int) -> None:
        orders[id].confirmations += 1

    @app.job
    async def confirm(id: int) -> None:
        await note_confirmation.using(key=f"confirm {id}").call(id)

    @app.command
    def place(id: int, earlier: int | None, delay_s: int) -> bool:
        """Add an order, and change an earlier one in any partition. Return True if the new release has run."""
        order = orders.add(Order(id))
        confirm.enqueue(id)
        if earlier is not None:
            orders[earlier].visits += 1
        if is_new:
            order.note = f"note {id}"
            reviews.add(Review(id))
            review.using(after=timedelta(seconds=delay_s)).enqueue(id)
        return is_new

    if is_new:

        @dataclass
        class Review:
            id: int
            requests: int = 0

        reviews, by_note = app.table(Review), orders.index("note", name="by_note")

        @app.command
        def note_request(id: int) -> None:
            reviews[id].requests += 1

        @app.job
        async def review(id: int) -> None:
            await note_request.using(key=f"review {id}").call(id)

        @app.query
        def everything() -> dict[int, tuple[int, int, str, int | None]]:
            requests = {each.id: each.requests for each in reviews.all()}
            return {
                each.id: (each.visits, each.confirmations, each.note, requests.get(each.id))
                for each in by_note.find()
            }

    return app


old, new = release(False), release(True)
