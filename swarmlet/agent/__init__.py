"""The task controller: it carries out a node's assignment, with or without a manager in reach.

A node must converge to what it was assigned while links break, the daemon is upgraded and the power
is cut, and it must never end a running task because of old or wrong news. The containers are the
engine's (swarmlet/engine), and their networks are made by swarmlet/network.

From the leader to the disk
    agent.py         puts the parts together
    link.py          the session with the leader; cluster/assignment.py adds up what it sends
    persistence.py   writes the assignment to journal.py (sqlite, sealed) before it is confirmed
    images.py        fetches images from other nodes or from a registry
    bindings.py      which replicas have their volumes on this node
    nodestorage.py   reports room for replicated volumes; storage/ holds and mounts their copies

From a task to its containers
    worker.py        one loop for each task; lifecycle.py (pure) says what to do next
    task.py          one task with its list of containers, and the report that is made of it
    factory.py       creates a container: taskconfig.py and templates.py give its configuration,
                     taskvolumes.py and replicavolumes.py its volumes
    sidecars.py      the init containers and sidecars of a task
    readiness.py     when a task may be sent connections, with readyports.py
    exited.py        what is kept of containers that have exited
    details.py       describes a task's containers to the engine, for `ps` and `inspect`
    validation.py    tries a new service's spec, so that what no node could run is refused at once

After a reboot the worker begins from the journal, and asks no manager. After a restart of the
daemon it adopts the containers that run, as ready as they were.

What always holds
    - A container that exits is started again here, by the service's restart policy. The managers
      hear of it, and get the task back only when it fails again and again.
    - One loop owns a task. A failure is a status of that task, never the end of the daemon.
    - A task that is to stop leaves the load balancers of all nodes before it gets its signal.
    - A full disk delays what is stored, not what is done.

Swarmkit's agent also keeps its tasks in a database, but starts none before a manager has answered.
"""
