"""The roots of the swarm's CA for web sites: which names they permit, and their replacement.

A root's name constraints are fixed when it is made, so another domain needs another root. During a
replacement the previous root goes on signing, and its certificates are served with a certificate
of that root by the new one. So a client may trust either. At the end the previous key is deleted,
and all is signed again.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Final

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.identity import siteca
from swarmlet.manager import levels
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.routing import routed_hosts
from swarmlet.manager.view import View
from swarmlet.model import IssuerKey, Proxy, Role, Table
from swarmlet.model.issuers import PREVIOUS_CA, PRIVATE_DOMAINS, SWARM_CA, is_within
from swarmlet.model.proxies import DASHBOARD, certified_name, listeners_of

#: The names that a root permits besides its domains and the private ones.
NAMES_MAX: Final = 500
#: Seconds for which the new root accepts the previous one after the overlap, since a swarm that has
#: no leader then cannot sign its certificates again.
GRACE: Final = 30 * 86400.0
#: Seconds for which both roots are valid: by default, and at most.
OVERLAP, OVERLAP_MAX = 30 * 86400, 365 * 86400


def current(state: ClusterState) -> IssuerKey | None:
    found: IssuerKey | None = state.find(Table.ISSUER_KEY, SWARM_CA)
    return found


def previous(state: ClusterState) -> IssuerKey | None:
    found: IssuerKey | None = state.find(Table.ISSUER_KEY, PREVIOUS_CA)
    return found


def permits(root: IssuerKey | None, name: str) -> bool:
    return root is None or siteca.permits(root.certificate, name)


def domains(state: ClusterState) -> list[str]:
    """Those that `--domain` has added, for the ingress or the dashboard."""
    proxies = state.rows(Table.PROXY).values()
    return sorted({domain for proxy in proxies for domain in proxy.issuers.domains})


def dashboard_names(state: ClusterState) -> list[str]:
    """The names and addresses at which the dashboard is reached, or will be once it is enabled."""
    proxy: Proxy = state.find(Table.PROXY, DASHBOARD) or Proxy(id=DASHBOARD)
    managers = [n.facts for n in state.nodes.values() if n.role is Role.MANAGER and not n.witness]
    names = [*proxy.hosts, *sorted(state.rows(Table.FLOATING_IP))]
    names += (at for at, _, _ in listeners_of(proxy) if at not in ("0.0.0.0", "::"))
    names += sorted(name for one in managers for name in (one.address, one.hostname))
    names += "localhost", "127.0.0.1"  # for a tunnel, as with `ssh -L`
    return list(dict.fromkeys(filter(None, map(certified_name, names))))


def _public_names(state: ClusterState) -> Iterator[str]:
    """The names in use that neither a private domain nor one of `--domain` covers."""
    covered = *PRIVATE_DOMAINS, *domains(state)
    routed = filter(None, map(certified_name, sorted(routed_hosts(state))))
    names = dict.fromkeys((*dashboard_names(state), *routed))
    return (name for name in names if not any(is_within(name, one) for one in covered))


def new_root(state: ClusterState, *, may_cross_sign: bool = False) -> IssuerKey:
    assert state.cluster is not None
    constraints = siteca.constraints_for(
        (*PRIVATE_DOMAINS, *domains(state)), list(_public_names(state))[:NAMES_MAX]
    )
    root, key = siteca.new_root(state.cluster.id, constraints, may_cross_sign=may_cross_sign)
    return IssuerKey(id=SWARM_CA, key=key, certificate=root)


def rotate(overlap: float, view: View, draft: Draft) -> None:
    """Make a new root. The old one stays valid for *overlap* seconds. Raises BadRequest."""
    state, now = view.state, view.now
    levels.require(state, levels.RELEASE_1_1, "new roots for web sites")
    if (old := current(state)) is None:
        raise BadRequest("the swarm has no CA for web sites yet; see `ingress enable --swarm-ca`")
    if not 0 <= overlap <= OVERLAP_MAX:
        raise BadRequest("--overlap: give at most 365 days")
    if overlap and previous(state):
        raise BadRequest("the root is being replaced already; end that with `ca --finish` first")
    if len(list(_public_names(state))) > NAMES_MAX:
        raise BadRequest(f"a root permits at most {NAMES_MAX} single names; add their --domain")
    new = new_root(state, may_cross_sign=bool(overlap))
    draft.put(dataclasses.replace(new, created_at=now, updated_at=now))
    if overlap:
        cross = siteca.cross_sign(new.certificate, new.key, old.certificate, now + overlap + GRACE)
        kept = dataclasses.replace(old, id=PREVIOUS_CA, version=0, updated_at=now)
        draft.put(dataclasses.replace(kept, cross_signed=cross, valid_until=now + overlap))
    else:
        finish(view, draft)


def finish(view: View, draft: Draft) -> None:
    """End the overlap, if there is one."""
    if (old := previous(view.state)) is not None:
        draft.delete(old)


def permitted_names(root: IssuerKey) -> list[str] | None:
    """What *root* permits besides the private domains and addresses; None if it permits all."""
    if (constraints := siteca.constraints_of(root.certificate)) is None:
        return None
    names = (str(one.value) for one in constraints.permitted_subtrees or ())
    return [name for name in names if name not in (*PRIVATE_DOMAINS, *siteca.PRIVATE_NETWORKS)]
