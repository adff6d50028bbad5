"""The app and its job, which uses Django's models."""

from django.db import connection, transaction

from ropewalk import App, this_step
from shop.models import Order

app = App("shop")


@app.job(at_once=4)
def settle(order: int, is_in_stock: bool) -> None:
    with transaction.atomic():
        this_step().once_in(connection, Order.objects.get(id=order).settle, is_in_stock)
