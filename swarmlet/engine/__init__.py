"""The container engine: every container of a host, with its volumes, files and local networks.

Its clients are the API (`run`, and through it CRI pods), builds, and the task controller in
swarmlet/agent. It imports nothing of the swarm: what it must know of the assignment comes as plain
values from network/assigned.py.

    engine.py      Docker's verbs, for any container; state.py has what they work on
    executor.py    the life cycle of a run (run.py), whoever owns the container: start, hooks,
                   checks, exit or fault, stop
    lookup.py      finds any container by what users call it, and describes it for the API
    records.py     the record of a container, with its owner: a user, a build or a task
    spec.py        from a record to the runtime's spec, with devices.py, hostfiles.py, logoptions.py
    health/        health checks and probes; hooks.py has the post-start and pre-stop commands
    volumes/       the store of volumes; prepare.py makes them ready for a container
    files/         `cp`, `export`, `diff` and `commit`
    networks/      local networks, addresses and published ports
    usage.py       samples what containers use

There are two restart policies, and the executor serves both:

    monitor.py     follows the containers of users and builds, which can be started again and again.
                   lifecycle.py (pure) says what follows an exit or a boot, start.py prepares a run,
                   and container.py and table.py hold them in memory.
    tasks.py       shows the containers of tasks, which run once and are replaced by their
                   controller. overrides.py keeps what users have changed on them.

Below the state directory:

    local/containers/<id>/record    the record; written to a temporary name, fsynced, renamed
    local/containers/<id>/fleeting  the same, not fsynced, of a container that ends with its host
    local/containers/<id>/upper     the writable layer, which stop and start keep
    local/containers/<id>/log/      the log files between two runs
    local/networks                  the networks of this host alone
    local/amendments                the overrides of tasks
    volumes/<name>/_data            a volume; one with options is mounted there while it is in use
    volumes/<name>/volume           when it was created, its labels and options

Each run has the record once more, unsynced, with only what is observed of that run: its health, and
why it was ended (runrecords.py). Of a task's container nothing else is stored, because the journal
has all that it is made of.

What always holds
    - What a user asked for is on the disk before it is done, unless it ends with the host. What is
      only observed is written when a container comes to rest, so a crash loop does not wear a disk.
    - Only the holder of a container's lock changes its stage, and only the runtime says whether its
      process lives. An exit is noted before anything else is done.
    - No lock is held for as long as a user takes, and `rm -f` waits for no other call.
    - A removal takes the record away last, so one that was cut off is found and finished.
    - A container's network stays while another container shares it.
    - No path that a user gives is followed outside of the container's root (files/rootfs.py).
    - A path that may lead to a file server is touched only by that server's threads.

Where we differ from Docker: containers on the default bridge reach each other by way of the host,
and a stopped container keeps its log across starts, within the log's bound.
"""
