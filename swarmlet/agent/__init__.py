"""What one node does: it carries out its assignment, with or without a manager in reach.

The problem. A host must converge to what it was told while links break, the daemon is upgraded and
the power is cut; and it must never end a running task because of old or wrong news.

The life of an assignment
    1. link.py holds a session with the leader, wherever that is now, and hears what changes.
    2. assignment.py adds it to what the node has. It removes work only for a leader of the same
       cluster and epoch that knows at least as much as the one before; else the state is held.
    3. persistence.py has it in the journal (journal.py: sqlite, sealed) before the leader is told
    so.
    4. worker.py has one loop a task: lifecycle.py says what is next, and the worker does it.
       images.py brings the image from a node that has it, controller.py the task's place on its
       networks (needs.py, topology.py, discovery.py, lans.py), taskconfig.py says what is to run.
       exited.py keeps how its last containers ended, and what they wrote.
       worker.py ends a task's containers, and worker.py lets that happen a few at a time.
    5. worker.py follows it, and checker.py asks how it is. Only a task that is ready gets traffic.
    6. host.py looks at what the host has of its own: ports that its programs listen on
       (host.py) are left to them, and the leader hears of those and of the host's addresses.
       natpeers.py says how nodes are reached that can only dial out, pathmtu.py with what MTU.
       sysctls.py raises limits of the kernel that many containers would run into.
    7. What becomes of it is reported, batched. Nothing of that is written here, but for which
       replicas have their volumes on this node (bindings.py).

After a reboot the same begins at 4, from the journal: no manager is asked. After a restart of the
daemon the worker finds the containers that run, and adopts them (worker.py), as ready as they
were (checker.py), as are the tasks of other nodes (persistence.py).

What always holds
    - A container that ends is started again here, by the service's restart policy. The managers
      hear of it, and are given the task back only when it fails again and again.
    - One loop owns a task; a failure is a status of that task, never the end of the daemon.
    - A task that is to stop leaves the load balancers of all nodes first, and then gets its signal.
    - A full disk delays what is stored, not what is done.

When a service is made, validation.py builds its container for a host and an image that are only
pretended: what no node could run is refused while its user is there.

standalone/ has the containers that are run by hand, in a swarm or without one; they share the
network, the volumes and the runtime with tasks.

Where we differ from swarmkit's agent: it keeps its tasks in a database, too, but starts none of
them before a manager has answered.
"""
