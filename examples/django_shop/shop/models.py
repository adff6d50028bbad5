"""The shop's tables in PostgreSQL."""

from django.db import models


class Stock(models.Model):
    """The units of a product. Every order changes this row, so it is the hot spot."""

    sku = models.TextField(primary_key=True)
    units = models.PositiveIntegerField()

    @classmethod
    def take(cls, sku: str) -> bool:
        """Take one unit, or return False if none is left."""
        return cls.objects.filter(sku=sku, units__gt=0).update(units=models.F("units") - 1) == 1


class Order(models.Model):
    """An order for one unit."""

    sku = models.TextField()
    status = models.TextField(default="pending")

    def settle(self, is_in_stock: bool) -> None:
        """Record the outcome, and bill a confirmed order."""
        self.status = "confirmed" if is_in_stock else "sold_out"
        self.save(update_fields=["status"])
        if is_in_stock:
            Invoice.objects.create(order=self)


class Invoice(models.Model):
    """A bill for an order."""

    order = models.ForeignKey(Order, models.CASCADE)
