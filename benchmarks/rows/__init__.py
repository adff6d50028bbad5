"""The rows of the table, in the order in which they run: the yardsticks first."""

from collections.abc import Mapping
from typing import Final

import msgspec


class Row(msgspec.Struct, frozen=True):
    """A module of this package, its function, called with these options, and after how long it is given up."""

    module: str
    bound_s: float
    options: Mapping[str, bool | int] = {}
    function: str = "run"
    can_pause: bool = False
    """True if nothing is timed, and no lease can end, while the row reports progress."""


ROWS: Final = {
    "disk": Row("disk", 60),
    "postgresql": Row("postgresql", 180),
    "ledger": Row("ledger_batches", 90, {"accounts": 10_000}, can_pause=True),
    "ledger-million": Row("ledger_batches", 90, {"accounts": 1_000_000}),
    "ledger-two-phase": Row("ledger_batches", 90, {"accounts": 10_000, "two_phase": True}),
    "ledger-two-phase-million": Row("ledger_batches", 90, {"accounts": 1_000_000, "two_phase": True}),
    "ledger-random-ids": Row("ledger_batches", 90, {"accounts": 10_000, "has_random_ids": True}),
    "ledger-plain": Row("ledger_plain", 240),
    "ledger-sizes": Row("ledger_sizes", 120),
    "ledger-callers": Row("ledger_callers", 90),
    "ledger-growth": Row("ledger_growth", 240),
    "keyed": Row("keyed", 60, can_pause=True),
    "large-state": Row("large_state", 1_800),
    "request-ids": Row("large_state", 900, function="run_ids"),
    "app": Row("apps", 300),
    "app-served": Row("app_paths", 180, function="run_served", can_pause=True),
    "app-connect": Row("app_paths", 180, function="run_connected", can_pause=True),
    "app-cluster": Row("app_paths", 400, function="run_cluster"),
    "app-costs": Row("app_paths", 400, function="run_costs"),
    "app-calls": Row("app_paths", 180, function="run_calls"),
    "app-live": Row("live_queries", 240),
    "app-pages": Row("apps", 1_800, function="run_pages"),
    "repair": Row("repairs", 300),
    "mirror-lag": Row("mirrors", 240, function="run_lag"),
    "mirror-sum": Row("mirrors", 400, function="run_sum"),
    "mirror-memory": Row("mirrors", 1_800, function="run_memory"),
    "archive-cost": Row("archive", 300, function="run_cost"),
    "archive-lag": Row("archive", 180, function="run_lag"),
    "archive-memory": Row("archive", 1_800, function="run_memory"),
    "tpcc": Row("tpcc", 900),
    "app-partitions": Row("app_partitions", 400),
    "app-local": Row("app_partitions", 120, function="run_local"),
    "tpcc-partitions": Row("tpcc", 1_200, function="run_partitions"),
    "split": Row("splits", 600),
    "split-memory": Row("splits", 1_800, function="run_memory"),
    "split-memory-idle": Row("splits", 900, {"is_idle": True}, function="run_memory"),
    "http": Row("http", 60),
    "counters": Row("counters", 300),
    "access": Row("access", 240),
    "http-batches": Row("http_batches", 90),
    "workers": Row("workers", 240),
    "overload": Row("overload", 300),
    "locks": Row("locks", 120, can_pause=True),
    "edges": Row("edges", 60),
    "edges-redis": Row("edges", 60, {"in_redis": True}),
    "segments": Row("segments", 90, can_pause=True),
    "viewers": Row("viewers", 120),
    "webhooks": Row("webhooks", 60),
    "cards": Row("cards", 90, can_pause=True),
    "shards-postgresql": Row("shards_postgresql", 120),
    "shards": Row("shards", 120, function="run_transfers"),
    "messages": Row("shards", 90, function="run_messages", can_pause=True),
    "reservations-elsewhere": Row("reservations_elsewhere", 180),
    "reservations": Row("reservations", 90, function="run_callers", can_pause=True),
    "reservations-http": Row("reservations", 90, function="run_http"),
    "checkouts": Row("checkouts", 60, can_pause=True),
    "fixes": Row("fixes", 90, function="run_uploads", can_pause=True),
    "fixes-single": Row("fixes", 60, function="run_single"),
    "fixes-mqtt": Row("fixes_mqtt", 120),
    "fixes-catching-up": Row("fixes_stages", 120, function="run_catching_up"),
    "fixes-notices": Row("fixes_stages", 120, function="run_notices"),
    "fixes-devices": Row("fixes_devices", 180),
    "fixes-postgresql": Row("fixes_postgresql", 120),
    "sites-seen": Row("sites", 120, function="run_seen"),
    "sites-catching-up": Row("sites", 180, function="run_catching_up"),
    "sites-writes": Row("sites", 120, function="run_writes"),
    "records-created": Row("records", 90, function="run_created", can_pause=True),
    "records-read": Row("records", 90, function="run_read", can_pause=True),
    "records-calls": Row("records", 180, function="run_calls"),
    "records-loaded": Row("records", 90, function="run_loaded"),
    "records-searched": Row("records", 1_200, function="run_searched"),
    "records-exported": Row("records", 1_500, {"records": 1_000_000}, function="run_exported"),
    "records-file": Row("records", 180, {"megabytes": 100}, function="run_file"),
    "records-chained": Row("records", 300, function="run_chained"),
    "match-febrl": Row("patient_matching", 400, function="run_febrl"),
    "match-scaling": Row("patient_matching", 600, function="run_scaling"),
    "records-catching-up": Row("records", 180, function="run_catching_up"),
    "cluster-postgresql": Row("cluster_others", 120, function="run_postgresql"),
    "cluster-etcd": Row("cluster_others", 90, function="run_etcd"),
    "cluster": Row("cluster", 600),
    "scaling": Row("scaling", 900),
    "idle-cluster": Row("scaling", 300, function="run_idle"),
    "resizing": Row("scaling", 600, function="run_resizing"),
    "regions-app": Row("regions", 240, function="run_app"),
    "regions-cards": Row("regions", 240, function="run_cards"),
    "machines": Row("machines", 2_400),
    "streams": Row("machines", 300, function="run_rates"),
    "ach": Row("ach", 150, can_pause=True),
    "age-payments": Row("age_payments", 1_800),
    "age-media": Row("age_media", 1_800),
    "catalogue": Row("catalogue", 120),
    "workflows": Row("workflows", 600),
    "workflows-start": Row("workflows", 600, function="run_start"),
    "jobs": Row("jobs", 600),
    "jobs-backlog": Row("jobs", 600, function="run_backlog"),
    "age-commerce": Row("age_commerce", 2_400),
    "age-clinical": Row("age_clinical", 1_800),
    "age-logistics": Row("age_logistics", 1_800),
    "advice": Row("advice", 300),
    "console": Row("console", 240),
}

MAIN_ROWS: Final = ("app-calls", "app-served", "app-connect", "app-cluster", "idle-cluster", "keyed")
"""The rows that `--against` compares by default."""
