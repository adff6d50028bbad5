"""Commerce: a product CSV of 100,000 variants with all of Shopify's columns is imported into an empty shop on SQLite.

What is timed is all of it: reading the file, its products in the catalogue, and their units in the stock.
"""

import asyncio
import csv
import time
from pathlib import Path
from statistics import median

from benchmarks.harness.environment import peak_mb
from benchmarks.measures import Measure, Result, Round, Setting
from ropewalk import open_engine, open_node
from ropewalk.http.endpoints import CallOptions
from ropewalk.systems.commerce.catalogue.columns import COLUMNS
from ropewalk.systems.commerce.catalogue.importer import import_file
from ropewalk.systems.commerce.service import commerce

_VARIANTS = 100_000
_SIZES = ("S", "M", "L", "XL")
_WARM_UP_VARIANTS = 1_000


def run(setting: Setting) -> Result:
    """Measure rows a second, and the peak of memory."""
    _imported(setting, "warm-up", variants=_WARM_UP_VARIANTS)
    variants = setting.scale.count(_VARIANTS)
    rounds = [_imported(setting, f"round {number}", variants=variants) for number in range(setting.scale.rounds)]
    name = "commerce: import a product CSV of 100,000 rows"
    processor = median(each.work / each.call_seconds[0] for each in rounds)
    return Result(
        [
            Measure(
                name,
                "rows/s",
                median(each.per_second for each in rounds),
                must=15_000,
                aim=50_000,
                details={"rows a second of processor time": processor, "peak MB": peak_mb()},
            )
        ]
    )


def _imported(setting: Setting, name: str, *, variants: int) -> Round:
    """One round; its only call is the processor time that it took."""
    path = setting.folder / f"{name}.csv"
    _write(path, variants)
    setting.tell(name)
    return asyncio.run(_import(path, setting.folder / name, variants))


def _write(path: Path, variants: int) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, [column.heading for column in COLUMNS], restval="")
        writer.writeheader()
        for number in range(variants):
            product, size = divmod(number, len(_SIZES))
            variant = {
                "URL handle": f"t-shirt-{product}", "SKU": f"TEE-{product}-{_SIZES[size]}",
                "Barcode": str(4_000_000_000_000 + number), "Option1 value": _SIZES[size],
                "Price": f"{product % 90}.50",
                "Charge tax": "TRUE", "Inventory tracker": "shopify", "Inventory quantity": "10",
                "Continue selling when out of stock": "deny", "Weight value (grams)": "200",
                "Weight unit for display": "g", "Requires shipping": "TRUE", "Fulfillment service": "manual",
            }  # fmt: skip
            about = {
                "Title": f"T-shirt {product}", "Description": "<p>Organic cotton, washed at 30 °C</p>",
                "Vendor": "Acme", "Product category": "Apparel & Accessories > Clothing", "Type": "Shirts",
                "Tags": "cotton, summer", "Published on online store": "TRUE", "Status": "active",
                "Option1 name": "Size", "Product image URL": f"https://cdn.example.com/tee-{product}.jpg",
                "Image position": "1", "Gift card": "FALSE",
            }  # fmt: skip
            writer.writerow(variant if size else {**variant, **about})


async def _import(path: Path, folder: Path, variants: int) -> Round:
    async with open_node(commerce, open_engine(f"sqlite:{folder}")) as node:
        began, processor_began = time.perf_counter(), time.process_time()
        with path.open("rb") as file:
            reply = await import_file(node, file, CallOptions())
        took, processor = time.perf_counter() - began, time.process_time() - processor_began
        if reply.value.variants != variants or reply.value.errors:
            raise AssertionError(f"not imported: {reply.value}")
        return Round(variants, took, [processor])
