"""A keyed service with values of 200 bytes, in memory and on disk. Release 0.2.0 can run it too."""

from collections.abc import Mapping

import msgspec

from ropewalk import Applied, Entry, Service


class Customer(msgspec.Struct, frozen=True):
    address: str
    balance: int


class Add(msgspec.Struct, frozen=True, tag=True):
    customer: str


def apply(state: Mapping[str, Customer], entry: Entry[Add]) -> Applied[Customer]:
    key = entry.command.customer
    customer = state.get(key) or Customer(key.ljust(179, "."), 0)
    return Applied(customer.balance, {key: Customer(customer.address, customer.balance + 1)})


in_memory = Service.keyed("customers", commands=Add, value=Customer, reply=int, apply=apply)
on_disk = Service.keyed("customers", commands=Add, value=Customer, reply=int, apply=apply, on_disk=True)
partitioned = Service.keyed(
    "customers", commands=Add, value=Customer, reply=int, apply=apply, key=lambda add: add.customer, partitions=36
)
