"""Tests of the shop's job, for `python manage.py test`."""

from django.test import TestCase, override_settings

from shop.models import Invoice, Stock
from shop.tasks import app


@override_settings(ROOT_URLCONF="shop.views.jobs")
class Orders(TestCase):
    def test_a_job_confirms_an_order(self) -> None:
        Stock.objects.create(sku="rope", units=1)
        with app.test():
            self.client.post("/buy/rope")
        assert Invoice.objects.get().order.status == "confirmed"
