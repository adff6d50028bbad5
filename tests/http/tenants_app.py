"""An app whose tenants can ask for results of any size."""

from dataclasses import dataclass

from ropewalk import App

app = App("tenants")
OWN = {"tenant": "tenant"}


@dataclass
class Padding:
    tenant: str
    size: int


paddings = app.table(Padding, key="tenant")


@app.command(owner=OWN)
def pad(tenant: str, size: int) -> None:
    paddings.put(Padding(tenant, size))


@app.command(owner=OWN)
def echo(tenant: str, size: int) -> str:
    return tenant[0] * min(size, 900_000)


@app.query(owner=OWN)
def report(tenant: str, size: int) -> str:
    return "x" * (size + (padding.size if (padding := paddings.get(tenant)) else 0))
