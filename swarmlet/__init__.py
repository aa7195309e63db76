"""A container swarm for the edge: one daemon a host, which needs no operator.

The problem. The boxes of a shop, a wind farm or a production line are few, small and far away.
Their links drop, their disks are SD cards, their power is cut, and no Kubernetes expert is near.
What runs on them must go on running then, and say in plain words what it lacks.

The life of one service, `swarmlet service create --name web --replicas 3 --publish 8080:80 IMAGE`
    1. cli/ makes Docker's JSON of it and sends it to the daemon's socket. It decides nothing.
    2. api/ reads each field or refuses it by its path. A node that does not lead hands it on.
    3. manager/ checks it, gives it addresses and ports, and writes it: one guarded change of the
       state (state.py), which raft/ makes durable on a majority of the managers (store.py).
    4. The leader's roles see a service that wants three tasks and has none. They write three, then
       a node for each.
    5. Each node is told what it needs and no more, over the session that it holds to the leader
       (session.py), and has it on its own disk before it says so (agent/).
    6. agent/ fetches the image from whichever node has it (images/), has overlay/ make the task's
       network, and runtime/ its container.
    7. swim/ lets every node know within two seconds when another one goes. The leader makes sure,
       and writes another task for the one that was lost.

Where the state is
    state.py      what was asked for and who is to do it: agreed, durable, small
    observations  what is so at this moment: in the leader's memory, told again to the next leader
    journal       what this node is to do: on its own disk, enough to start with after a reboot

What always holds
    - Nothing that only passes (a heartbeat, a statistic, a restart) is written to a disk. An idle
      cluster writes nothing.
    - A node does what it was last told until it is told otherwise. Silence ends no container.
    - Decisions are pure functions of a view, or machines that are stepped: sockets, disks, clocks,
      the kernel and chance are in thin shells around them. So a simulator can run what a host runs.
    - Everything that comes from outside is bounded and checked in one place, whose name ends with
      `_untrusted` or is a parser; refusals name the field, the reason and the way out.
    - Every stream between nodes is TLS with certificates of the cluster's own CA (identity/,
      transport/); what a role may ask is decided there, not by the node that happens to answer.

Where to go on
    raft/ and overlay/ know nothing of this package. Each package's __init__.py is an essay like
    this one. daemon/ puts them together; CONTRIBUTING.md has the map, the tests and the house
    style.
"""

#: The version of this build, which is written down when it is built. Asking the installed
#: package for it (importlib.metadata) would cost each process a megabyte.
try:
    from swarmlet._version import VERSION as VERSION
except ImportError:  # a source tree that was never installed
    VERSION = "0+unknown"
