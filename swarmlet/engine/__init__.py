"""Containers run by hand on this host: `run`, `start`, `stop`, their networks and volumes.

The problem. A person at a box wants one container now: to look into a volume, to try an image, to
run what is not a service. Docker's verbs and flags are what the hands know; and the box may belong
to a swarm or to none, have no manager in reach, or have just come back from a power cut.

The life of one container:

1. The API turns Docker's JSON into a `ContainerConfig` (records.py) or refuses it by the field's
   name. `Engine.create` (engine.py) merges it with the image's own words, gives it an id and a
   name, makes its anonymous volumes, and leaves a `ContainerRecord` on the disk. No process yet.
2. `start` (start.py) unpacks the image, fills new volumes from it (populate.py), gives
   it ports and a sandbox of the host's network (addressing.py), builds the spec (engine/spec.py)
   and has the supervisor make it. Clients that attached before the start get the streams first.
   A path that may lead to a file server is touched only by that server's threads (fileservers.py),
   and its files are opened only by other processes (copyhelper.py).
3. Its one loop (monitor.py) waits for the end, and lifecycle.py, which is pure, says what follows:
   another start after a pause, rest, or removal (`--rm`).
4. After a restart of the daemon the loop takes over the process that is there; after a reboot the
   same function says which containers come back. No manager is asked for either.
5. Files go in and out as tar streams (archives.py, tarin.py, tarout.py), below the container's root
   whatever it does meanwhile; changes.py says what differs from the image, commit.py makes a new
   one of it. Archives carry the container's owners (rootfs.py). Reading changes nothing, and
   reads the same of a container that runs and of one that does not. A volume is saved from a
   snapshot (backup.py, backup.py).
6. `remove` takes the record away last, so that a removal that was cut off is found and finished.

Where things are, below the state folder:

    local/containers/<id>/record    the record; written to a temporary name, fsynced, renamed
    local/containers/<id>/fleeting  the same of a container that removes itself, not fsynced: it
                                    ends with its host, and so do its leftovers (recordfiles.py)
    local/containers/<id>/upper     the writable layer, which stop and start keep
    local/containers/<id>/log/      the log files, on their way from one run to the next
    local/networks                  the networks of this host alone
    network                         places of all sandboxes on the host's bridge
    (network/controller.py) volumes/<name>/_data            named volumes, those of tasks as well;
    one with options is
                                    mounted there while a container has it (mounts.py)
    volumes/<name>/volume           when it was made, its labels and options

Invariants:

- What the user wanted is on the disk before it is done, unless it ends with the host. What is only
  observed (exits of a crash loop, restart counts) is written when a container comes to
  rest, so a container that dies every minute does not wear the disk.
- A container has a stage (lifecycle.py), which only the holder of its lock changes; whether its
  process lives only the runtime says. An end is noted before anything else is done.
- Nothing holds the lock for as long as a user takes: a copy of files is a visitor, which a removal
  cancels. `rm -f` waits for no other call.
- A container's network stays while another one shares it; one that shares more than that
  (`--ipc`, `--pid`) is started again with its owner (sandboxes.py).
- A container's id is the supervisor's id and the sandbox's name: what is found after a crash says
  whose it is.
- No path that a user gives is followed outside of the container's root (rootfs.py): the kernel
  resolves it below a descriptor.

Where we differ from Docker: containers on the default bridge reach each other by way of the host,
which is a hop, and so do the host and those on its networks; the writable layer is not sized; a
stopped container keeps its log across starts, within the log's bound.
"""
