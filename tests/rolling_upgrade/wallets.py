"""Two apps: payments that span partitions, and a subscriber that counts their events."""

from dataclasses import dataclass

from ropewalk import App

app, audit = App("wallets"), App("audit")


@dataclass
class Wallet:
    id: str
    balance: int = 0
    version: int = 0


@dataclass
class Receipt:
    id: int
    deliveries: int = 0


wallets = app.table(Wallet)
receipts = audit.table(Receipt)


@app.command
def pay(source: str, target: str, amount: int) -> list[Wallet]:
    changed = []
    for name, change in ((source, -amount), (target, amount)):
        wallet = wallets.get(name) or wallets.add(Wallet(name))
        wallet.balance += change
        wallet.version += 1
        changed.append(wallet)
    app.publish("paid", source, amount)
    return changed


@app.query
def balances() -> dict[str, int]:
    return {wallet.id: wallet.balance for wallet in wallets}


@audit.subscribe(app, "paid")
def record(source: str, amount: int) -> None:
    receipt = receipts.get(amount) or receipts.add(Receipt(amount))
    receipt.deliveries += 1


@audit.query
def deliveries() -> dict[str, int]:
    return {str(receipt.id): receipt.deliveries for receipt in receipts}
