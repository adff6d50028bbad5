"""The views without Ropewalk."""

from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from shop.models import Order, Stock


@require_POST
@transaction.atomic
def buy(_: HttpRequest, sku: str) -> JsonResponse:
    order = Order.objects.create(sku=sku)
    order.settle(Stock.take(sku))
    return JsonResponse({"order": order.id})


def show(_: HttpRequest, sku: str) -> JsonResponse:
    return JsonResponse({"units": sum(each.units for each in Stock.objects.filter(sku=sku))})


urlpatterns = [path("buy/<sku>", buy), path("stock/<sku>", show)]
