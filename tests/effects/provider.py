"""A provider of payments and shipments with Stripe's rules for idempotency keys, behind an unreliable network."""

import asyncio
from collections import defaultdict

from ropewalk.testing.virtual_time import virtual_loop
from tests.effects.machines import pause

REVERSALS = {"/refunds": "/charges", "/recalls": "/shipments"}
FAULTS = "lost requests", "lost replies", "late requests", "late replies"


class Provider:
    """`active` has the ids of each order's charges and shipments that are not reversed."""

    def __init__(self, random, note, require):
        self.random, self.note, self.require = random, note, require
        self.replies, self.orders, self.active = {}, {}, defaultdict(set)
        self.fault_rate, self.broken, self.after_effect = 0.3, "", lambda: None

    def counts(self, order):
        return len(self.active[order, "/charges"]), len(self.active[order, "/shipments"])

    async def post(self, path, key, **body):
        fault = self.random.choice(FAULTS) if self.random.random() < self.fault_rate else ""
        if fault:
            self.note(fault, f"{path} {key}")
        if fault == "lost requests":
            raise ConnectionError
        reply = asyncio.Future()
        # A request that is on its way outlives its sender.
        delay_s = self.random.uniform(10, 20) if fault == "late requests" else self.random.uniform(0, 0.2)
        virtual_loop().call_later(delay_s, lambda: reply.set_result(self.receive(path, key, body)))
        await asyncio.shield(reply)
        await pause(11 if fault == "late replies" else self.random.uniform(0, 0.2))
        if fault == "lost replies":
            raise ConnectionError
        if path == self.broken:
            raise KeyError("A bug in reading the reply.")
        return reply.result()

    def receive(self, path, key, body):
        self.require(isinstance(key, str) and len(key) <= 255, f"{path} has the invalid key {key}.")
        if key in self.replies:
            self.note("repeats", f"{path} {key}")
        else:
            self.replies[key] = (path, body), self.take_effect(path, key, body)
        request, reply = self.replies[key]
        self.require(request == (path, body), f"The key {key} of {request} is used again for {path} {body}.")
        return reply

    def take_effect(self, path, key, body):
        if path == "/charges" and self.random.random() < self.fault_rate / 3:
            return self.note("declined cards", key)
        id_ = f"id-{len(self.replies)}"
        self.note(path[1:], f"{key} {body} is {id_}")
        if path in REVERSALS:
            active = self.active[order := self.orders.get(body["of"]), REVERSALS[path]]
            self.require(body["of"] in active, f"{body['of']} of the order {order} is reversed twice.")
            active.discard(body["of"])
        else:
            order = self.orders[id_] = body["order"]
            self.active[order, path].add(id_)
        charges, shipments = self.counts(order)
        self.require(shipments <= charges <= 1, f"The order {order} has {charges} charges and {shipments} shipments.")
        self.after_effect()
        return id_
