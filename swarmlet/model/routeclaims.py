"""The host and path of a route belong to one stack, or to one service outside stacks. Pure.

Several owners may share them if all their routes have a weight. *services* always maps the names
of services to their labels.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import lru_cache

from swarmlet.fields.errors import SpecError
from swarmlet.model.routes import LABEL, valid_routes
from swarmlet.model.specs import NAMESPACE

type Labels = Mapping[str, str]


def check_claims(services: Mapping[str, Labels], name: str, labels: Labels) -> None:
    """Refuse the new *labels* of the service *name* if they claim what another owner has.

    What its owner has already is never refused, since 1.0.0 and older let anybody share a route.
    Raises SpecError.
    """
    owner, claims = _owner(name, labels), _claims_in(labels.get(LABEL, ""))
    for place, is_weighted in claims.items():
        holders = {
            other: theirs
            for other, theirs in services.items()
            if place in _claims_in(theirs.get(LABEL, ""))
        }
        if any(_owner(*holder) == owner for holder in holders.items()):
            continue
        for other, theirs in holders.items():
            if other != name and not (is_weighted and _claims_in(theirs[LABEL])[place]):
                raise SpecError(
                    f"the route {place} belongs to {_owner(other, theirs)}; choose another host or "
                    "path, or give both routes a weight= to divide the requests"
                )


def contested(services: Mapping[str, Labels]) -> Iterator[tuple[str, list[str]]]:
    """Yield each host and path that several owners share without weights, and those owners."""
    owners: dict[str, set[str]] = {}
    unweighted = set()
    for name, labels in services.items():
        for place, is_weighted in _claims_in(labels.get(LABEL, "")).items():
            owners.setdefault(place, set()).add(_owner(name, labels))
            if not is_weighted:
                unweighted.add(place)
    return (
        (place, sorted(owners[place])) for place in sorted(unweighted) if len(owners[place]) > 1
    )


def _owner(name: str, labels: Labels) -> str:
    return f"stack {stack}" if (stack := labels.get(NAMESPACE)) else f"service {name}"


@lru_cache(4096)
def _claims_in(label: str) -> Mapping[str, bool]:
    """Return the places of the routes in *label*, each with whether they have weights."""
    claims: dict[str, bool] = {}
    for route in valid_routes(label):
        claims[route.place] = claims.get(route.place, True) and route.weight is not None
    return claims
