"""Locks, leases, semaphores, elections, counters and shared configuration, as ZooKeeper and etcd offer them."""

lazy from ropewalk.coordination.locks.client import Coordination, SessionLost, connected, lock
lazy from ropewalk.coordination.locks.service import coordination

__all__ = ["Coordination", "SessionLost", "connected", "coordination", "lock"]
