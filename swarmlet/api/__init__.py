"""The Docker Engine API, 1.24 to 1.57, on a Unix socket and between nodes.

What for
    The public interface of a node is Docker's: the stock `docker` client, Compose and other clients
    of an engine work. What Docker does not have is under `/swarmlet/`.

The life of a call
    http/         routes a request to its handler, on this node or another
    cluster/      handlers: the swarm, nodes, services, tasks, secrets, configs
    containers/   handlers: containers here, and tasks' on other nodes
    host/         handlers: images, volumes, networks, the daemon and its disk
    nodes/        handlers: another node's API, logs and shell, through a manager
    monitoring/   handlers: whether the swarm is well, and metrics
    users/        users, their sessions, and the gate in front of users.sock
    distribution/ the image registry that each node serves
    convert/      Docker's JSON to our records and back               (pure)

    backend.py    what the API needs of the daemon: Protocols, with raftstate.py

    server.py joins them: make_router(node), then serve_unix(path, router.respond) for clients
    and serve_peer(peers, stream, router.respond, Peer(node, role)) for other nodes' streams.

What always holds
    - Unknown fields of a body are ignored, as by Docker; an invalid value is refused with its path
      (swarmlet/fields). What Docker has and we do not is refused by name, with what to do instead.
    - Every node answers for the cluster: a manager hands all calls to the leader, a worker those
      that only read. What a worker is shown has no values of environment variables (redaction.py)
      and nothing that tasks wrote: their logs are for managers.

Where we differ from Docker's daemon
    - The counts of `service ls` are of tasks that are still wanted, on nodes that are up.
    - The error of a failed task carries the last line that it wrote.
    - Spec.Swarmlet holds what only swarmlet knows; an update by the docker client keeps it.
"""
