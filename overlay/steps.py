"""The steps that the reconciler takes in the kernel, and what is said when they do not suffice.

Sync: each runs in the thread of one Pass (kernel.py).
"""

from __future__ import annotations

from collections.abc import Iterable

from overlay.backlog import Step
from overlay.kernel import Failure, Pass
from overlay.leeway import Leeway
from overlay.naming import sandbox_port
from overlay.plan import Create, Operation, link_of, plan, touched
from overlay.resources import HOST, Namespace, Resource, Ruleset, Shortcut, ShortcutPort, Sysctl
from overlay.retirement import Survivors
from overlay.topology import SandboxId, Topology

#: Operations that an error or a log line names.
NAMED_MAX = 3


class NotConverged(Exception):
    """The kernel is not as wanted: what differs still, and what it said.

    What is not named here is as wanted: one broken sandbox keeps no other from its network.
    """

    def __init__(self, operations: list[Operation], failures: list[Failure]) -> None:
        self.operations = tuple(operations)
        self.failures = tuple(failures)
        reasons = [f"{describe(f.operation)}: {f.reason}" for f in failures[:NAMED_MAX]]
        waiting = [describe(operation) for operation in operations[:NAMED_MAX]]
        super().__init__(
            f"{len(operations)} differences remain in the network ({'; '.join(reasons or waiting)})"
        )

    @property
    def namespaces(self) -> frozenset[str]:
        """Where something differs: ids of sandboxes, HOST, or an overlay's namespace."""
        return frozenset(operation.resource.namespace for operation in self.operations)

    def owners(self, sandboxes: Iterable[SandboxId]) -> frozenset[str]:
        """The same, but the port that one of the *sandboxes* has on a bridge counts as its own.

        Frames arrive without a new shortcut, too, so that counts for nobody.
        """
        by_port = {sandbox_port(sandbox): sandbox for sandbox in sandboxes}
        return frozenset(
            by_port.get(link_of(one.resource), one.resource.namespace)
            for one in self.operations
            if not (isinstance(one, Create) and isinstance(one.resource, Shortcut | ShortcutPort))
        )

    @property
    def misconfigured(self) -> dict[str, str]:
        """Namespaces for which a sysctl is wanted with a value that cannot be set, and which."""
        invalid = (failure.operation.resource for failure in self.failures if failure.is_invalid)
        return {
            one.namespace: f"the kernel does not take {one.value} for net/{one.name}"
            for one in invalid
            if isinstance(one, Sysctl)
        }

    @property
    def lacks_ports(self) -> bool:
        """Whether the host's own rules differ, which are what leads published ports anywhere."""
        resources = (operation.resource for operation in self.operations)
        return any(isinstance(r, Ruleset) and r.namespace == HOST for r in resources)


def look_and_mend(
    wanted: frozenset[Resource], scope: frozenset[str] | None, leeway: Leeway, kernel: Pass
) -> tuple[list[Operation], list[Failure]]:
    """Look, and do what differs; what differed is returned, and what was refused.

    In a namespace that cannot be read nothing is changed; it can still be removed.
    """
    found = kernel.read(wanted, scope)
    if skipped := kernel.unread:
        wanted, found = (
            frozenset(r for r in some if isinstance(r, Namespace) or r.namespace not in skipped)
            for some in (wanted, found)
        )
    operations = plan(wanted, found)
    if operations and leeway.notes:
        leeway.begin(operations)
        operations = plan(wanted, leeway.excuse(wanted, found))
    if not kernel.unread:
        return operations, kernel.apply(operations)
    gone = {operation.resource for operation in operations}
    unread = [
        Failure(Create(namespace), reason)
        for name, reason in kernel.unread.items()
        if (namespace := Namespace(name)) not in gone
    ]
    return operations + [f.operation for f in unread], kernel.apply(operations) + unread


def apply_blindly(
    operations: list[Operation], step: Step, leeway: Leeway, kernel: Pass
) -> tuple[list[Operation], frozenset[str]]:
    """Do *operations*; those in the sandboxes of *step* last, and only as far as it goes.

    Return what was done, and the namespaces in which that may have gone wrong.
    """
    leeway.begin(operations)
    later: dict[str, list[Operation]] = {sandbox: [] for sandbox in step.sandboxes}
    done: list[Operation] = []
    for operation in operations:
        later.get(operation.resource.namespace, done).append(operation)
    failures = kernel.apply(done)
    for sandboxes in step:
        some = [operation for sandbox in sandboxes for operation in later[sandbox]]
        failures += kernel.apply(some)
        done += some
    failed = (touched(failure.operation.resource) for failure in failures)
    return done, frozenset(kernel.doubted).union(*failed)


def forget(topology: Topology, keep: Survivors, step: Step, kernel: Pass) -> set[str]:
    """Have the host forget, and the sandboxes that *step* reaches; return those. Raises OSError."""
    done: set[str] = set()
    for sandboxes in step:
        kernel.forget(topology, keep, sandboxes if done else {HOST, *sandboxes})
        done.update(sandboxes)
    return done


def describe(operation: Operation) -> str:
    resource = operation.resource
    name = " ".join(str(part) for part in resource.key if part != HOST)
    return f"{type(operation).__name__.lower()} {name}"
