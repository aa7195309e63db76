"""The node's side of replicated volumes: from a record in the assignment to a mounted directory.

The managers decide where the copies are and which node is the writer. The storage process
(swarmlet/storage) keeps the copies equal and serves the writer's as a file. This package connects
the two, and is loaded only on a node that has a copy.

    controller.py   tells the storage process what to hold, removes discarded copies, and reports
    client.py       runs that process and talks to it
    writer.py       mounts one volume while this node is its writer, with engine/volumes/disks.py
    leftovers.py    finds the copies that the swarm has no record of
    displaced.py    keeps the copies that a forced promotion has displaced, while there is room
    reports.py      (pure) what the leader is told of a copy

What survives what

| dies | what containers notice |
| --- | --- |
| the daemon | nothing, unless a copy must be dropped: then flushes wait for the next daemon |
| the storage process | I/O pauses until the daemon has started another one |
| both | I/O waits for the next daemon, and does not fail |
| the zygote | nothing: the daemon gives its descriptors to the next one |
| the host | the volume is mounted again from the stored assignment, once its copies agree |

What always holds
    - A container gets a volume only while it is mounted, formatted by the record, and in the
      record's epoch. Its directory is unmounted only when no container has it or is about to.
    - A file system is created only if the record says that there is none, and the disk has none.
    - A copy is deleted only if a leader has told this daemon that it is discarded.
    - When the epoch changes, the mount fails all I/O at once, and its containers are killed.
"""
