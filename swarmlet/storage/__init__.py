"""The data path of replicated volumes: one process on each node that holds a copy.

    ext4 -> loop device -> one file served through FUSE -> the writer's copy
                                                        -> TLS -> the other copies

The process runs apart from the daemon, with one blocking thread for each volume, so that I/O goes
on while the daemon restarts. It knows nothing of Raft, tasks or mounts. The daemon tells it each
volume's record (epoch, writer, in-sync set), and passes its proposals on to Raft.

No flushed write is lost, because of ten invariants:

1. Only the record's writer writes, and only if it holds a complete copy that is in sync.
2. A copy stores a new epoch durably before it answers, and takes messages only from the session
   of that epoch's writer. This is the whole fence: no clock and no lease is involved.
3. A write returns once it is local and queued. A flush returns once every in-sync copy has
   flushed, so any of them may be promoted without a comparison.
4. A flush waits for a silent copy until Raft has committed a set without it.
5. A region is marked durably before it is written. Marks are cleared only after a flush that all
   copies have confirmed, and each copy stores which copies those were.
6. Each session begins by making the replica equal to the writer, in the regions that either has
   marked. Until then the replica confirms no flush.
7. A joining copy is waited for before it is proposed, and until the proposal's fate is known,
   across restarts too.
8. A copy outside the in-sync set is never promoted. That is the managers' part. Ours is that a
   copy whose files were lost never passes for the one that the record means, and that one which
   is catching up says that it is inconsistent.
9. A copy that lacks a generation which the record or another copy shows it to have had does not
   write. If marks were cleared since that generation, it is compared in full.
10. A block that fails its checksum is neither served nor passed on as sound. It is fetched from a
   copy that is known to have the right data, and until then its sectors fail to read.

The pure core: copy.py (marks, checksums and header over three files), generations.py, protocol.py
(the messages), writer.py, replica.py, member.py (which of the two a node is) and snapshot.py.

The shell: control.py (the interface to the daemon), disk.py (real files), fuse.py, peers.py (TLS),
worker.py (a volume's thread), watchdog.py (disks that hang) and process.py.
"""
