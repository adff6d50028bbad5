"""Jobs on Celery, with one Redis as its broker and its result backend.

    BENCH_STORE=REDIS-SOCKET python -m benchmarks.jobs.on_celery worker|producer

Late acknowledgement makes a job run at least once, as ours and DBOS's do; early acknowledgement was no faster. The
solo pool with unlimited prefetch was faster than threads, and than prefork with one child.
"""

import os
import sys
import time

from celery import Celery
from redis import Redis

from benchmarks.jobs.producers import answer_lines, idle_delays_s, in_threads, until_recorded_s

_SOCKET = os.environ["BENCH_STORE"]

app = Celery(broker=f"redis+socket://{_SOCKET}", backend=f"redis+socket://{_SOCKET}?virtual_host=1")
app.conf.update(
    task_acks_late=True,
    worker_pool="solo",
    worker_concurrency=1,
    worker_prefetch_multiplier=0,
    worker_disable_rate_limits=True,
    broker_pool_limit=64,
)


@app.task(name="empty")
def empty() -> None:
    """Do nothing."""


@app.task(name="delay_s")
def delay_s(enqueued_s: float) -> float:
    """Return the time since the enqueue."""
    return time.monotonic() - enqueued_s


def produce() -> None:
    """Answer the lines of `benchmarks.jobs.producers`."""
    results = Redis(unix_socket_path=_SOCKET, db=1)
    answer_lines(
        rate=lambda jobs, producers: until_recorded_s(
            lambda: in_threads(empty.delay, jobs, producers), results.dbsize, jobs
        ),
        idle=lambda jobs: idle_delays_s(lambda now_s: delay_s.delay(now_s).get, jobs),
    )


if __name__ == "__main__":
    if sys.argv[1] == "worker":
        app.worker_main(["--quiet", "worker", "--without-gossip", "--without-mingle", "--without-heartbeat"])
    else:
        produce()
