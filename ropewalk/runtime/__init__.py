"""The runtime: services, nodes, partitions, clusters, backup and restore."""

lazy from ropewalk.runtime.backups.backup import BackupBlobs
lazy from ropewalk.runtime.cluster.replica_mover import Placement
lazy from ropewalk.runtime.cluster.risks import RISKS, Risk
lazy from ropewalk.runtime.node.node import Node, open_node, open_nodes
lazy from ropewalk.runtime.partition.calls import Bounds
lazy from ropewalk.runtime.replicas.repartition import companion_to_divide
lazy from ropewalk.runtime.service.extensions import (
    ACCESS_OPERATIONS,
    AFTER_PURGE,
    AT_SITE,
    BACKUP_BLOBS,
    BACKUP_OMITS,
    BEFORE_PURGE,
    FOLLOWS_WHILE_HELD,
    MAY_BEGIN_EMPTY,
    NOTE_BACKUP,
    ON_EVERY_NODE,
    SERVERS,
    ExtensionKey,
    extend,
)
lazy from ropewalk.runtime.service.handles import EventWatch, FeedPage, PartitionHandle, Queries, Reply, ServiceHandle
lazy from ropewalk.runtime.service.operations import (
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
lazy from ropewalk.runtime.service.panels import Fact, Panel, Rows
lazy from ropewalk.runtime.service.retention import keep_request_ids
lazy from ropewalk.runtime.service.scatter_gather import ask_all, ask_all_stale, ask_each, merge_tokens
lazy from ropewalk.runtime.service.service import Companion, Service
lazy from ropewalk.runtime.service.system_tables import SystemSnapshot, SystemTable, SystemTables, WideInt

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
    "JSON",
    "KEY_PARAMETER",
    "LEVEL_PARAMETERS",
    "MAY_BEGIN_EMPTY",
    "NOTE_BACKUP",
    "ON_EVERY_NODE",
    "PRIORITY_PARAMETER",
    "RISKS",
    "SERVERS",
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
