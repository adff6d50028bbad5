"""The views once the app owns the stock."""

from django.db import connection, transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from shop.inventory import reserve
from shop.models import Order
from shop.views.followed import show


@require_POST
@transaction.atomic
def buy(_: HttpRequest, sku: str) -> JsonResponse:
    order = Order.objects.create(sku=sku)
    reserve.enqueue_in(connection, order.id, sku)
    return JsonResponse({"order": order.id})


urlpatterns = [path("buy/<sku>", buy), path("stock/<sku>", show)]
