"""Local reads: a busy blocking caller on the node's machine runs its queries on its own copy of the leader's store.

    leader    applies a record ──► its writes and its end, in a ring of shared memory ──► answers its callers
    reader    applies the ring's whole records ──► runs the query ──► is the session still open? ──► the result

A read that begins after an answer so sees that write, and costs no message. The copy is the `store_copy` of
`--optimistic`. The leader holds one end of a pipe for each session. The kernel closes that when the leader dies, so
whatever takes over the folder, be it a restore or an older release, need not know about readers.

The node answers all that is unusual: a refusal, an error, a long query, SQL, or a row that has just expired.

    protocol            how a reader finds its leader, and what they send each other
    offers              which apps and callers may read locally, under `ropewalk serve` and `App.open`
    portable_queries    which queries give the same result in both processes
    leader              the sessions of a leader
    reader              when a process begins and ends its session
    session             a reader's copy, and its reads

Promise:    a local read is Strong. Its caller's permission ends when that of a request would. Only a process of the
            node's user that can open the data folder gets any data, and none of it is written to a disk.
Not given:  local reads on other systems than Linux, or with another engine than `sqlite:`.
Checked by: tests/app/node/local_reads
"""
