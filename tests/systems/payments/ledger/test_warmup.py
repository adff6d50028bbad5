"""After warming up nothing is compiled any more, and nothing was compiled twice."""

import subprocess
import sys

PROGRAM = """
import numpy as np
from numba.core.dispatcher import Dispatcher
import gc
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.warmup import warm_up, warm_up_creating, warm_up_the_rest
from tests.systems.payments.ledger.both import Both
from ropewalk.systems.payments.ledger.oracle import Account, Transfer

def signatures():
    made = [each for each in gc.get_objects() if isinstance(each, Dispatcher)]
    names = {each: f"{each.py_func.__module__}.{each.py_func.__qualname__}" for each in made}
    return {(names[each], str(signature)) for each in made for signature in each.signatures}

warm_up_creating()
warm_up_the_rest(Ledger(MemorySegmentStore()))
warm_up(Ledger(MemorySegmentStore()))
before = signatures()
both = Both(segment_rows=65_536)
both.create_accounts(Account(id=1, ledger=1, code=1), Account(id=2, ledger=1, code=1))
both.create_transfers(Transfer(id=1, debit_account_id=1, credit_account_id=2, amount=5, ledger=1, code=1, flags=1),
                      Transfer(id=2, debit_account_id=1, credit_account_id=2, amount=5, ledger=1, code=1, flags=2))
both.create_transfers(Transfer(id=3, pending_id=2, flags=8))
both.expire()
print(sorted(signatures() - before))
print(sorted(name for name, _ in signatures() if sum(name == other for other, _ in signatures()) > 1))
"""


def test_after_warming_up_nothing_is_compiled_any_more_and_nothing_was_twice() -> None:
    ran = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    assert ran.stdout == "[]\n[]\n"
