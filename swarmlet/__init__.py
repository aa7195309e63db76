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

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType
else:
    ModuleType = type(sys)

#: The version of this build, which is written down when it is built. Asking the installed
#: package for it (importlib.metadata) would cost each process a megabyte.
try:
    from swarmlet._version import VERSION as VERSION
except ImportError:  # a source tree that was never installed
    VERSION = "0+unknown"

# The rest leads an import that would fail to oldnames.py, which knows what has moved since the
# first release. It is here because a file of its own would be one more import for each process.


class _OldModules:
    """The last finder: it is asked only for modules that have no file."""

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        # An upgrade may take the files from under a process, and the table with them.
        if not name.startswith("swarmlet.") or name == "swarmlet.oldnames":
            return None
        from swarmlet.oldnames import find_spec

        return find_spec(name)


class _Package(ModuleType):
    """Python sets each module that it has loaded on its package, which gives it `__getattr__`."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        _equip(self, name, value)


def _equip(package: ModuleType, name: str, module: object) -> None:
    if type(module) is not ModuleType or module.__name__ != f"{package.__name__}.{name}":
        return
    if "__path__" in vars(module):
        module.__class__ = _Package
        for item in vars(module).copy().items():  # with the modules that it has loaded itself
            _equip(module, *item)
    else:
        vars(module).setdefault("__getattr__", _old_name.__get__(module.__name__))


def _old_name(module: str, name: str) -> object:
    if not name.startswith("_"):  # each `from module import` asks for __path__
        from swarmlet.oldnames import locate

        if place := locate(module, name):
            return getattr(*place)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


sys.meta_path.append(_OldModules())
sys.modules[__name__].__class__ = _Package
