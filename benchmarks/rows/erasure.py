"""One command erases a customer of `large_tables.erasure`, while a caller goes on writing and reading for another."""

import time
from itertools import count

from benchmarks.large_tables.erasure import MESSAGES_A_TICKET
from benchmarks.large_tables.order_servers import PATIENT
from benchmarks.large_tables.people import check
from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import served

_ERASED, _OTHER = 1, 2
_PAUSE_S = 0.005


def run(setting: Setting, *, messages: int) -> Result:
    """Measure the longest wait of any call, including the erasing one, until the last row is deleted."""
    tickets = max(1, setting.scale.count(messages) // MESSAGES_A_TICKET)
    words = [
        "ropewalk",
        "serve",
        "benchmarks.large_tables.erasure:app",
        "--engine",
        f"sqlite:{setting.folder / 'app'}",
    ]
    with served(words) as server:
        waits_s: list[float] = []

        def call(path: str, **arguments: int) -> object:
            began_s = time.perf_counter()
            response = server.post(path, arguments, PATIENT)
            waits_s.append(time.perf_counter() - began_s)
            return response.get("answer")

        for ticket in range(tickets):
            call("/commands/add_ticket", customer=_ERASED, id=ticket, count=MESSAGES_A_TICKET)
        waits_s.clear()
        began_s = time.perf_counter()
        call("/commands/erase", customer=_ERASED)
        check(call("/queries/thread", ticket=tickets - 1), 0)
        for added in count(1):
            call("/commands/add_ticket", customer=_OTHER, id=-added, count=1)
            check(call("/queries/thread", ticket=-added), 1)
            if not call("/queries/is_erasing"):
                break
            time.sleep(_PAUSE_S)
        details = {"the erasing call, ms": waits_s[0] * 1e3, "until all is deleted, s": time.perf_counter() - began_s}
    name = f"erasing {tickets * MESSAGES_A_TICKET:,} messages: the longest wait of a call"
    return Result([Measure(name, "ms", max(waits_s) * 1e3, False, must=500, details=details)])
