"""The stock as a table of the app: first followed, then owned."""

from dataclasses import dataclass

from django.conf import settings

from shop.tasks import app, settle


@dataclass
class Stock:
    sku: str
    units: int


stock = app.table(Stock, key="sku", follows=None if settings.STAGE == "moved" else "shop_stock")


@app.query
def units_left(sku: str) -> int:
    return stock[sku].units if sku in stock else 0


@app.command
def reserve(order: int, sku: str) -> None:
    if is_in_stock := units_left(sku) > 0:
        stock[sku].units -= 1
    settle.enqueue(order, is_in_stock)
