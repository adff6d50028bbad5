"""A shop's payment worker whose bank agrees at once: `python -m benchmarks.commerce.payment_worker URL AT_ONCE`."""

import sys

import uvloop

from ropewalk.coordination.sagas import TaskView, work

_REPLIES = {"payment.authorise": "authorised", "payment.capture": "captured"}


async def agree(task: TaskView) -> str:
    """Return the reply of a bank that has done a task."""
    return _REPLIES[task.kind]


if __name__ == "__main__":
    uvloop.run(work(sys.argv[1], dict.fromkeys(_REPLIES, agree), at_once=int(sys.argv[2])))
