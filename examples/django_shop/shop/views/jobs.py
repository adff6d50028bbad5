"""The views once a job settles each order."""

from django.db import connection, transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from shop.models import Order, Stock
from shop.tasks import settle
from shop.views.plain import show


@require_POST
@transaction.atomic
def buy(_: HttpRequest, sku: str) -> JsonResponse:
    order = Order.objects.create(sku=sku)
    settle.enqueue_in(connection, order.id, Stock.take(sku))
    return JsonResponse({"order": order.id})


urlpatterns = [path("buy/<sku>", buy), path("stock/<sku>", show)]
