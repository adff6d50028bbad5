"""The app and its job, which uses Django's models."""

from ropewalk import App
from shop.models import Order

app = App("shop")


@app.job(tries=8, at_once=4)
def settle(order: int, is_in_stock: bool) -> None:
    Order.objects.get(id=order).settle(is_in_stock)
