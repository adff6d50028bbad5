"""Callers behind a load balancer. They retry each payment under its key, and send some again much later."""

import time
from collections import Counter
from itertools import count

from tests.hosting.bank import Release
from tests.hosting.checker import Payment
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, pause_up_to, until

ACCOUNTS = 24
CALLERS = 4
_REPEATED_SHARE = 0.1


class Load:
    """The payments of a run. `replies` has the acknowledged ones, and `retries` counts the reasons for retries."""

    def __init__(self, platform, random, *, rate, sends_keys=True):
        self.replies = {}
        self.retries = Counter()
        self.waits_s = []
        """How long each call has taken, with its retries."""
        self.is_running = True
        self._platform = platform
        self._random = random
        self._rate = rate
        self._sends_keys = sends_keys
        self._ids = count(1)
        self._calls = [0] * CALLERS

    async def run_caller(self, number):
        while self.is_running:
            await self.pay()
            self._calls[number] += 1
            if self._random.random() < _REPEATED_SHARE:
                payment, first = self._random.choice(list(self.replies.items()))
                again = await self._send(payment)
                assert again == first, f"{payment} was lost or doubled: its replies are {first} and {again}."
            await pause_up_to(2 * CALLERS / self._rate)

    async def pay(self, instance=None):
        """Make a payment through an instance, by default any. Return the release that has run it."""
        payer, payee = self._random.sample(range(ACCOUNTS), 2)
        payment = Payment(payer, payee, 100 * self._random.randint(1, 9), next(self._ids))
        self.replies[payment] = await self._send(payment, instance)
        return Release(*self.replies[payment][1:])

    async def progresses(self, calls=3):
        """Wait until every caller has made some more payments."""
        goals = [each + calls for each in self._calls]
        await until(lambda: all(made >= goal for made, goal in zip(self._calls, goals, strict=True)), every_s=0.05)

    async def _send(self, payment, instance=None):
        began_s = time.monotonic()
        headers = {"Idempotency-Key": f"payment-{payment.id}"} if self._sends_keys else {}
        wait = Wait(f"the reply to {payment}")
        while True:
            target = instance or self._random.choice(await until(lambda: self._platform.routed, every_s=0.05))
            url = f"{target.url}/commands/pay"
            try:
                response = await self._platform.http.post(url, json=payment._asdict(), headers=headers, timeout=5)
            except httpx.TransportError as error:
                self.retries[type(error).__name__] += 1
            else:
                if response.status_code == 200:
                    self.waits_s.append(time.monotonic() - began_s)
                    return tuple(response.json()["reply"])
                # uvicorn answers 500 to the requests that it cancels when it stops.
                is_cancelled = response.status_code == 500 and target not in self._platform.routed
                assert is_cancelled or response.status_code in (503, 504), f"{target.folder.name}: {response.text}"
                self.retries[response.status_code] += 1
                with (self._platform.folder / "retries.log").open("a") as log:
                    print(time.strftime("%X"), target.folder.name, response.text, file=log)
            await wait.pause(0.2)
