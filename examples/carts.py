"""A cart whose hook checks each change, and keeps its total and its version up to date."""

from dataclasses import dataclass, field

from ropewalk import App

app = App("carts")


@dataclass
class Cart:
    id: str
    prices: list[int] = field(default_factory=list)
    total: int = 0
    version: int = 0

    def __post_init__(self) -> None:
        self.total = sum(self.prices)
        self.version += 1
        if self.total > 10_000:
            raise ValueError("A cart holds at most 100.00")


carts = app.table(Cart, derived=["total", "version"])


@app.command
def create(id: str) -> Cart:
    return carts.add(Cart(id))


@app.command
def add_item(id: str, price: int) -> Cart:
    carts[id].prices.append(price)
    return carts[id]


if __name__ == "__main__":
    with app.test():
        print(create.call_sync("ada"))
        print(add_item.call_sync("ada", 450))
