"""Run the story against three running systems: `python -m examples.story SHOP BANK CARRIER`, with their URLs."""

import asyncio
import sys

import httpx

from ropewalk.cli import demo_folder, start_process
from ropewalk.net import new_httpx_client

from .books import Books
from .telling import tell


async def tell_with_warehouse(shop: str, bank: str, carrier: str) -> Books:
    """Run the story, with a new warehouse in another process."""
    environment = {"SHOP_URL": shop, "CARRIER_URL": carrier.rstrip("/")}
    async with demo_folder() as folder:
        words = "serve", f"{__package__}.warehouse:app", "--engine", f"sqlite:{folder}/warehouse"
        async with start_process(folder, "warehouse", *words, environment=environment) as (warehouse, _):
            return await tell(shop, bank, carrier, warehouse, say=print)


if __name__ == "__main__":
    urls = sys.argv[1:]
    if len(urls) != 3:
        sys.exit("Usage: python -m examples.story SHOP_URL BANK_URL CARRIER_URL")
    with new_httpx_client(httpx.Client, timeout=30) as http:
        for url in urls:
            # Once the story has begun, it waits for a system that is away.
            try:
                http.get(f"{url.rstrip('/')}/health").raise_for_status()
            except httpx.HTTPError, httpx.InvalidURL:
                sys.exit(f"No system is up at {url}. Start it, and wait until it says that it is up.")
        has_lamps = http.get(f"{urls[0].rstrip('/')}/stock/lamp").is_success
    if has_lamps:
        sys.exit("This shop has had lamps before. Stop the three systems, delete their data, and start them again.")
    books = asyncio.run(tell_with_warehouse(*urls))
    print(books)
    sys.exit(0 if books.agree else 1)
