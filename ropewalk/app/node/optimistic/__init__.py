"""Attempts: followers and optimistic workers run an app's commands. The leader only checks keys and writes the log.

    sender      requests ──► run each on its replica or copy ──► its read keys, writes and reply; the state's head
    leader      has a later record written one of those keys, or used the request's id?
                    no: log the attempt's writes        yes: run the command, after the batch's valid attempts

This is optimistic concurrency control (Kung and Robinson, 1981), with the check of FoundationDB's resolver. The
leader reads no row for it, and compares only ranges by value. The log stays the serial order.

    messages        what the processes send each other
    attempts        a sender's run of a batch
    forwarding      a sender's end of the RPC, which gathers calls into batches
    history         a sender's counts, and its pauses for functions whose attempts don't pay
    server          the leader's end of the RPC
    sequencing      the leader's queue, which reserves a time for a batch that reads the clock
    validation      the leader's check of a batch
    system_clock    which commands read the system's clock, and so need the leader

    followers       a cluster's senders, which read their replicas
    workers         the senders of `--optimistic`, which read a `store_copy`, fed through `shared_memory`
    setup           that option's effect on an app's service

Promise:    the answers are those of a serial run. A stale state costs time only. Records keep their format.
            `app.now()` lies within its call, and never goes back along the log.
Not given:  that a command runs once, or in the leader's process. Each process has its own globals and settings.
            Any order between concurrent calls, even of one `Dispatch`.
Checked by: tests/app/node/optimistic, ropewalk.testing.simulation.follower_attempts
"""
