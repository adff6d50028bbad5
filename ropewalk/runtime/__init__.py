"""The runtime: services, nodes, partitions, clusters, backup and restore."""

from typing import TYPE_CHECKING

from ropewalk.exports import lazy_exports

if TYPE_CHECKING:
    from ropewalk.runtime.backups.backup import BackupBlobs
    from ropewalk.runtime.cluster.replica_mover import Placement
    from ropewalk.runtime.cluster.risks import RISKS, Risk
    from ropewalk.runtime.node.node import Node, open_node, open_nodes
    from ropewalk.runtime.partition.calls import Bounds
    from ropewalk.runtime.partition.resilience_metrics import RESILIENCE
    from ropewalk.runtime.replicas.repartition import companion_to_divide
    from ropewalk.runtime.service.extensions import (
        ACCESS_OPERATIONS,
        AFTER_PURGE,
        AT_SITE,
        BACKUP_BLOBS,
        BACKUP_OMITS,
        BEFORE_PURGE,
        FOLLOWS_WHILE_HELD,
        INTERNAL_EVENTS,
        MAY_BEGIN_EMPTY,
        NOTE_BACKUP,
        ON_EVERY_NODE,
        SERVERS,
        SITE,
        ExtensionKey,
        extend,
    )
    from ropewalk.runtime.service.handles import EventWatch, FeedPage, PartitionHandle, Queries, Reply, ServiceHandle
    from ropewalk.runtime.service.operations import (
        BYTES,
        COMMAND_PARAMETERS,
        DEADLINE,
        DEADLINE_PARAMETER,
        IDEMPOTENCY_KEY,
        JSON,
        KEY_PARAMETER,
        LEVEL_PARAMETERS,
        PRIORITY_PARAMETER,
        TOKEN,
        TOKEN_PARAMETER,
        WRITE_PARAMETERS,
        Operation,
        Parameter,
    )
    from ropewalk.runtime.service.panels import Fact, Panel, Rows
    from ropewalk.runtime.service.retention import keep_request_ids
    from ropewalk.runtime.service.scatter_gather import ask_all, ask_all_stale, ask_each, merge_tokens
    from ropewalk.runtime.service.service import Companion, Service
    from ropewalk.runtime.service.system_tables import SystemSnapshot, SystemTable, SystemTables, WideInt
else:
    __getattr__, __dir__ = lazy_exports(__name__)

__all__ = [
    "ACCESS_OPERATIONS",
    "AFTER_PURGE",
    "AT_SITE",
    "BACKUP_BLOBS",
    "BACKUP_OMITS",
    "BEFORE_PURGE",
    "BYTES",
    "COMMAND_PARAMETERS",
    "DEADLINE",
    "DEADLINE_PARAMETER",
    "FOLLOWS_WHILE_HELD",
    "IDEMPOTENCY_KEY",
    "INTERNAL_EVENTS",
    "JSON",
    "KEY_PARAMETER",
    "LEVEL_PARAMETERS",
    "MAY_BEGIN_EMPTY",
    "NOTE_BACKUP",
    "ON_EVERY_NODE",
    "PRIORITY_PARAMETER",
    "RESILIENCE",
    "RISKS",
    "SERVERS",
    "SITE",
    "TOKEN",
    "TOKEN_PARAMETER",
    "WRITE_PARAMETERS",
    "BackupBlobs",
    "Bounds",
    "Companion",
    "EventWatch",
    "ExtensionKey",
    "Fact",
    "FeedPage",
    "Node",
    "Operation",
    "Panel",
    "Parameter",
    "PartitionHandle",
    "Placement",
    "Queries",
    "Reply",
    "Risk",
    "Rows",
    "Service",
    "ServiceHandle",
    "SystemSnapshot",
    "SystemTable",
    "SystemTables",
    "WideInt",
    "ask_all",
    "ask_all_stale",
    "ask_each",
    "companion_to_divide",
    "extend",
    "keep_request_ids",
    "merge_tokens",
    "open_node",
    "open_nodes",
]
