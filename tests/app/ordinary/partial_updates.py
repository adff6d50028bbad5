"""A PATCH route changes only the fields that its body has, and a task tells the owner (after FastAPI)."""

from datetime import timedelta

from fastapi import FastAPI
from pydantic import BaseModel, Field

from ropewalk import App
from tests.app.embedding.test_web import TestClient
from tests.app.ordinary.world import done, mail

app = App("updates")


class Listing(BaseModel):
    id: str
    title: str
    price: float = Field(gt=0)
    tags: list[str] = []


class ListingUpdate(BaseModel):
    title: str | None = None
    price: float | None = None


listings = app.table(Listing)
listings.index("price")
api = FastAPI(exception_handlers=app.exception_handlers())


@app.job
async def tell_owner(listing: Listing, text: str) -> None:
    mail(listing.id, text)


@app.command
def update(id: str, changes: ListingUpdate) -> Listing:
    item = listings[id].model_copy(update=changes.model_dump(exclude_unset=True))
    listings.put(item)
    tell_owner.using(after=timedelta(hours=9)).enqueue(item, "Your listing has changed.")
    return item


@api.patch("/listings/{id}")
async def patch_listing(id: str, changes: ListingUpdate) -> Listing:
    return await update.call(id, changes)


def patch(id, **changes):
    return TestClient(api).patch(f"/listings/{id}", json=changes).status_code


def begin(test):
    test.put(listings, *(Listing(id=name, title="Rope", price=5, tags=["new"]) for name in ("ada", "ben")))
    assert [patch("ada", price=7), patch("cy", price=7), patch("ben", price=-1)] == [200, 404, 422]


def meanwhile(test):
    assert [patch("ada", title="Cord"), patch("ben", price=6)] == [200, 200]


def end(test):
    assert [(row.title, row.price, row.tags) for row in test.rows(listings)] == [
        ("Cord", 7, ["new"]),
        ("Rope", 6, ["new"]),
    ]
    assert done("mail") == ["ada", "ada", "ben"]
