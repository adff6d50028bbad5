"""The views once the app follows the stock, and answers reads."""

from django.conf import settings
from django.http import HttpRequest, JsonResponse
from django.urls import path

from shop.inventory import app, units_left
from shop.views.jobs import buy

app.connect(settings.ROPEWALK_URL)


def show(_: HttpRequest, sku: str) -> JsonResponse:
    return JsonResponse({"units": units_left.call_sync(sku)})


urlpatterns = [path("buy/<sku>", buy), path("stock/<sku>", show)]
