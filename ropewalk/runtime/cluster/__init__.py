"""One process's view of its cluster: which node leads which partition, and how leadership is moved.

    await cluster.members()                        every process that responds, with its partitions
    await cluster.move("bank/2", "host-b")         another process leads it from now on
    await cluster.set_home("bank", "eu-west")      that region leads its partitions whenever it can
    await cluster.drain("host-a")                  it hands over all that it leads, and takes no more leadership

There is no lease: every process that responds is a member. The roster only decides where replicas are. A process that
leads more than its share gives partitions away. One that stops hands over first, so callers need not wait for failure
detection.

`Cluster`, in `handle`, joins one object for each job:

    rpc                 the requests that nodes send each other
    membership          which nodes there are, and what each leads
    balancer            evening out leadership, and draining
    home_regions        the region that should lead each partition
    fast_failover       whether a home region can be lost without a NATS election
    release_gate        which releases of Ropewalk may be members
    upgrades            who may lead during a rolling update
    log_placement       choosing the servers that lead each log, with `region_distances`
    replica_mover       adding and dropping replicas, so that each partition is on three nodes
    replica_comparison  comparing replicas, and checking logs for damage

Checked by: tests/runtime/cluster/test_cluster.py
"""

from ropewalk.runtime.cluster.balancer import BALANCE_S
from ropewalk.runtime.cluster.handle import Cluster
from ropewalk.runtime.cluster.membership import Member, PartitionAt, Silent
from ropewalk.runtime.cluster.replica_comparison import Verified
from ropewalk.runtime.cluster.replica_mover import Placement

__all__ = ["BALANCE_S", "Cluster", "Member", "PartitionAt", "Placement", "Silent", "Verified"]
