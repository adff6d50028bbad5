"""`ropewalk serve --optimistic`: workers run an app's commands, and the leader only validates and logs them.

    worker      requests ──► run on its copy of the store ──► an attempt for each: its reads, writes and reply
    leader      repeat the reads ──► all equal: log the attempt's writes
                                 └─► otherwise: run the command itself

This is optimistic concurrency control (Kung and Robinson, 1981), with validation by value.

    messages        what the processes send each other
    shared_memory   the leader's recent writes, and the times of the batches that workers are running
    store_copy      the leader's store, which publishes its changes, and a worker's copy of it
    attempts        a worker's run of a batch
    merged_attempts the attempts of a batch as one
    forwarding      a worker's end of the RPC
    server          the leader's end of the RPC
    sequencing      the leader's queue, in the order of the batches' times
    validation      the leader's check of each attempt
    setup           the option's effect on an app's service

Promise:    the answers are those of a serial run. A stale or damaged copy costs time only. Records keep their format.
            `app.now()` lies within its call, and never goes back along the log.
Not given:  that a command runs once, or in the leader's process. Each worker has its own globals.
            Any order between concurrent calls, even of one `Dispatch`: those that a full record leaves out run later.
Checked by: tests/app/node/optimistic
"""
