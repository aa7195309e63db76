"""The difference between the wanted and the actual kernel, as ordered operations. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Set
from dataclasses import dataclass
from typing import TypeAlias, TypeGuard

from overlay.resources import (
    BUILD_ORDER,
    HOST,
    NEVER_DELETED,
    REPLACED_IN_PLACE,
    Bridge,
    InterfaceAddress,
    Key,
    Link,
    LinkSettings,
    Namespace,
    Resource,
    Sublink,
    Sysctl,
    Veth,
    Vxlan,
)

_POSITION = {kind: position for position, kind in enumerate(BUILD_ORDER)}
_LINKS = (Bridge, Vxlan, Veth, Sublink)


@dataclass(frozen=True, slots=True)
class Create:
    """Make it so: create the resource, or set it where it exists with another value."""

    resource: Resource


@dataclass(frozen=True, slots=True)
class Delete:
    resource: Resource


Operation: TypeAlias = Create | Delete


def plan(desired: Set[Resource], actual: Set[Resource]) -> list[Operation]:
    """Return the operations that turn *actual* into *desired*; none when they agree.

    What is stale goes first, in reverse order of building. What goes with something larger
    (addresses with their link, rules with their namespace) is not deleted by itself.
    """
    missing = desired - actual
    replaced = {resource.key for resource in missing if isinstance(resource, REPLACED_IN_PLACE)}
    stale = [
        resource
        for resource in actual - desired
        if not isinstance(resource, NEVER_DELETED) and resource.key not in replaced
    ]
    gone = {resource.key for resource in stale if isinstance(resource, (Namespace, *_LINKS))}
    deletions = [resource for resource in stale if not _goes_with_another(resource, gone)]
    return [
        *(Delete(r) for r in sorted(deletions, key=_position, reverse=True)),
        *(Create(r) for r in sorted(missing, key=_position)),
    ]


def doubtful(operations: Iterable[Operation]) -> frozenset[str]:
    """Return the namespaces that may not be as wanted though all *operations* were done.

    New ones are looked at once. In others something may be missing that went with a link that was
    made again, or that the kernel changes along with what was asked for.
    """
    found: set[str] = set()
    deleted: set[tuple[str, str]] = set()
    created: set[tuple[str, str]] = set()
    settings: set[tuple[str, str]] = set()
    for operation in operations:
        match operation:
            case Create(Namespace(namespace)):
                found.add(namespace)
            case Create(Bridge() | Vxlan() | Veth() | Sublink() as made):
                created.update(ends_of(made))
            case Delete(Bridge() | Vxlan() | Veth() | Sublink() as gone):
                deleted.update(ends_of(gone))
            case Create(
                LinkSettings(namespace=namespace, name=link) | Sysctl(namespace, link=link)
            ):
                settings.add((namespace, link))
            case Delete(InterfaceAddress(namespace)):
                found.add(namespace)
    # A new link gets its settings before anything stands on it.
    found.update(namespace for namespace, _ in (created & deleted) | (settings - created))
    return frozenset(found)


def touched(resource: Resource) -> frozenset[str]:
    """Return the namespaces that *resource* is in: a pair of interfaces may be in two."""
    if isinstance(resource, Veth):
        return frozenset({resource.namespace, resource.peer_namespace})
    return frozenset({resource.namespace})


def leads_to_host(resource: Resource) -> TypeGuard[Veth]:
    return isinstance(resource, Veth) and resource.peer_namespace == HOST


def ends_of(link: Link) -> list[tuple[str, str]]:
    """Return the namespace and the name of each interface that *link* is."""
    ends = [(link.namespace, link.name)]
    return [*ends, (link.peer_namespace, link.peer_name)] if isinstance(link, Veth) else ends


def link_of(resource: Resource) -> str:
    """The interface that *resource* is, or stands on; "" if it does on none."""
    return getattr(resource, "link", "") or getattr(resource, "name", "")


def _goes_with_another(resource: Resource, gone: set[Key]) -> bool:
    """Whether the kernel drops *resource* because what it stands on is deleted.

    A link that leads elsewhere is deleted even when its namespace is: that may live on in a
    process, and a VNI or a name is free for its next user only when its device is gone. The others
    are left to the kernel, which would have us wait for each.
    """
    if isinstance(resource, Bridge | Veth):
        return all(("namespace", namespace) in gone for namespace in touched(resource))
    if isinstance(resource, (Namespace, *_LINKS)):
        return False
    if ("namespace", resource.namespace) in gone:
        return True
    link = getattr(resource, "link", None)
    return link is not None and ("link", resource.namespace, link) in gone


def _position(resource: Resource) -> tuple[int, bool, str, str]:
    # The sysctls of one interface can be set when it is there, and before it is up.
    late = isinstance(resource, Sysctl) and bool(resource.link)
    kind = Sublink if late else type(resource)
    # The first address of an interface is the one that ifconfig shows, and that it sends from.
    late |= isinstance(resource, InterfaceAddress) and resource.address.is_link_local
    late |= leads_to_host(resource)  # side by side, so that they are deleted together
    return _POSITION[kind], late, resource.namespace, repr(resource.key)
