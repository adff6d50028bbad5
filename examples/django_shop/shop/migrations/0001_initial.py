"""Creates the shop's tables."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """The first schema."""

    initial = True
    operations = (
        migrations.CreateModel(
            "Stock",
            [("sku", models.TextField(primary_key=True, serialize=False)), ("units", models.PositiveIntegerField())],
        ),
        migrations.CreateModel(
            "Order",
            [
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("sku", models.TextField()),
                ("status", models.TextField(default="pending")),
            ],
        ),
        migrations.CreateModel(
            "Invoice",
            [
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("order", models.ForeignKey("shop.Order", models.CASCADE)),
            ],
        ),
    )
