"""Jobs on a DBOS queue. Each is a workflow without steps, which is the least that DBOS enqueues.

    BENCH_STORE=DATABASE-URL python -m benchmarks.jobs.on_dbos worker|producer|both

DBOS finds jobs by polling, once a second by default. Here it polls every 0.1 s under load, and every millisecond when
idle, unless the producer is in its process and wakes the queue. Async workflows and a limit on concurrency were no
faster.
"""

import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import psycopg
from dbos import DBOS, DBOSClient

from benchmarks.jobs.producers import answer_lines, idle_delays_s, in_threads, until_recorded_s

_URL = os.environ["BENCH_STORE"]
_POLLING_S = {"busy": 0.1, "idle": 0.001}
_POOL = 20


@DBOS.workflow(name="empty")
def empty() -> None:
    """Do nothing."""


@DBOS.workflow(name="delay_s")
def delay_s(enqueued_s: float) -> float:
    """Return the time since the enqueue."""
    return time.monotonic() - enqueued_s


def work() -> None:
    """Start the worker's threads."""
    DBOS(config={"name": "jobs", "system_database_url": _URL, "log_level": "ERROR", "sys_db_pool_size": _POOL})
    DBOS.launch()
    DBOS.register_queue("jobs", polling_interval_sec=_POLLING_S["busy"])


def produce(*, is_worker: bool) -> None:
    """Answer the lines of `benchmarks.jobs.producers`."""
    client = DBOSClient(system_database_url=_URL, system_database_pool_size=_POOL)
    database = psycopg.connect(_URL, autocommit=True)
    queue = client.retrieve_queue("jobs")

    def enqueue(name: str, *arguments: float) -> Any:
        return client.enqueue({"queue_name": "jobs", "workflow_name": name}, *arguments)

    def recorded() -> int:
        return database.execute("SELECT count(*) FROM dbos.workflow_status WHERE status = 'SUCCESS'").fetchone()[0]

    def rate(jobs: int, producers: int) -> list[float]:
        queue.set_polling_interval_sec(_POLLING_S["busy"])
        return until_recorded_s(lambda: in_threads(partial(enqueue, "empty"), jobs, producers), recorded, jobs)

    def enqueue_timed(now_s: float) -> Callable[[], float]:
        handle = enqueue("delay_s", now_s)
        if is_worker:
            DBOS.wake_queue("jobs")
        return partial(handle.get_result, polling_interval_sec=0.01)

    def idle(jobs: int) -> list[float]:
        queue.set_polling_interval_sec(_POLLING_S["busy" if is_worker else "idle"])
        return idle_delays_s(enqueue_timed, jobs)

    answer_lines(rate=rate, idle=idle)


if __name__ == "__main__":
    if sys.argv[1] != "producer":
        work()
    if sys.argv[1] == "worker":
        print("ready", flush=True)
        threading.Event().wait()
    produce(is_worker=sys.argv[1] == "both")
