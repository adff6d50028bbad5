"""An operator's access to the runs of an `app.test()`, and a node in virtual time."""

from contextlib import suppress

from ropewalk.coordination.workflows import machine
from ropewalk.coordination.workflows.messages import DiscardIncidents, GetRun, Operate
from ropewalk.core.codec import encode_message
from ropewalk.errors import Failed
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import virtual_loop


def state_of(test):
    return test._partitions[test._journal_at].machine._state


def view(test, id_):
    machine.check(state_of(test))
    return machine.answer(state_of(test), GetRun(id_))


def settle(test, **duration):
    """Let time pass, although runs get stuck and jobs use up their tries."""
    for _ in range(20):
        with suppress(Failed, OSError):
            return test.advance(**duration or {"minutes": 10})
    raise AssertionError("The runs fail without end.")


def operate(test, id_, what, **options):
    reply = test._worker._write_journal(Operate(id_, what, "ada", **options))
    settle(test)
    return reply


def discard_incidents(test, id_):
    test._worker._journal.write(encode_message(DiscardIncidents(id_)))


def virtual_node(app, engine=None):
    return app.open(engine or MemoryEngine(), clock_ns=virtual_loop().now_ns)
