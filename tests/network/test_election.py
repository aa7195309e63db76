"""The election for a floating IP, on a simulated LAN with late gossip, partitions and restarts."""

from __future__ import annotations

import math
import random
from dataclasses import dataclass, field

import pytest

from swarmlet.daemon.gossip import own_facts, read_facts
from swarmlet.model import NodeId
from swarmlet.model.floatingips import FLOATING_IPS_MAX
from swarmlet.network.election import (
    INGRESS_GRACE,
    TERM_MAX,
    Claim,
    Election,
    Stance,
    key_of,
    pack_claims,
    unpack_claims,
)
from swarmlet.swim.messages import FACTS_BYTES_MAX
from tests.seeds import fresh

ADDRESS = "192.168.1.10"
STEP, LEASE = 0.4, 15.0
#: Longer than a lease, and than gossip takes to notice anything.
CALM = 30.0
SEEDS = fresh("floating IP", 12)


@dataclass(eq=False)
class Host:
    id: NodeId
    election: Election | None = None  # None while no daemon runs
    side: int = 0  # of a partition
    is_drained: bool = False
    has_ingress: bool = False
    leased_until: float = -math.inf
    heard: dict[NodeId, Claim] = field(default_factory=dict)
    alive: set[NodeId] = field(default_factory=set)
    misses: dict[NodeId, int] = field(default_factory=dict)


class Lan:
    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.now = 0.0
        count = self.rng.randint(3, 8)
        self.hosts = {id_: Host(id_) for id_ in (NodeId(f"{seed}-{n}") for n in range(count))}
        self.has_stranger = False  # a machine outside of the swarm has the address
        for host in self.hosts.values():
            self.start(host)

    @property
    def holders(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.leased_until > self.now]

    def start(self, host: Host) -> None:
        host.election = Election(host.id, ADDRESS, holds=host in self.holders)
        host.heard, host.alive, host.misses = {}, set(), {}

    def cut_power(self, host: Host) -> None:
        host.election, host.leased_until = None, -math.inf

    def heal(self) -> None:
        for host in self.hosts.values():
            host.side = 0

    def run(self, seconds: float) -> set[Host]:
        """Return all that had the address at some time."""
        seen = set(self.holders)
        for _ in range(round(seconds / STEP)):
            self.now += STEP
            # They all probe before any of them takes the address, which is the worst case.
            sides = {host.side for host in self.holders}
            for host in self.hosts.values():
                if host.election is not None:
                    self._gossip(host, host.election)
                    self._step(host, host.election, is_in_use=host.side in sides)
            seen.update(self.holders)
        return seen

    def _answers(self, host: Host, node: NodeId) -> bool:
        return self.hosts[node].election is not None and self.hosts[node].side == host.side

    def _gossip(self, host: Host, election: Election) -> None:
        for other in self.hosts.values():
            if other is host:
                continue
            if other.election is None or other.side != host.side:
                if self.rng.random() < 0.2:
                    host.alive.discard(other.id)
            elif self.rng.random() < (0.7 if other.id in host.alive else 0.3):
                host.alive.add(other.id)
                host.heard.pop(other.id, None)
                if other.election.claim is not None:
                    host.heard[other.id] = other.election.claim
        election.hear(dict(host.heard), host.alive)

    def _step(self, host: Host, election: Election, *, is_in_use: bool) -> None:
        silent = {node for node, count in host.misses.items() if count >= 2}
        if election.step(
            self.now, is_able=not host.is_drained, silent=silent, has_ingress=host.has_ingress
        ):
            answered = [node for node in election.jury() if self._answers(host, node)]
            election.probed(is_in_use=is_in_use or self.has_stranger, answered=answered)
        host.leased_until = self.now + LEASE if election.holds else -math.inf
        host.misses = {
            node: 0 if self._answers(host, node) else host.misses.get(node, 0) + 1
            for node in election.watched(silent)
        }

    def settle(self) -> Host:
        self.run(CALM)
        (holder,) = self.holders
        return holder

    def other_than(self, host: Host) -> Host:
        return self.rng.choice([other for other in self.hosts.values() if other is not host])


@pytest.mark.parametrize("seed", SEEDS)
def test_after_any_faults_exactly_one_holder_remains(seed: int) -> None:
    lan = Lan(seed)
    hosts = list(lan.hosts.values())
    for _ in range(3):
        for _ in range(15):
            host = lan.rng.choice(hosts)
            match lan.rng.randrange(7):
                case 0:
                    lan.cut_power(lan.rng.choice([host, *lan.holders]))
                case 1:
                    host.election = None
                case 2:
                    lan.start(host)
                case 3:
                    host.is_drained = not host.is_drained
                case 4:
                    for one in hosts:
                        one.side = lan.rng.randrange(3)
                case 5:
                    host.has_ingress = not host.has_ingress
                case _:
                    lan.heal()
            lan.run(lan.rng.uniform(0, 8))
        lan.heal()
        healthy = lan.rng.choice(hosts)
        healthy.is_drained = False
        healthy.has_ingress = any(one.has_ingress for one in hosts)  # or it moves when one returns
        lan.start(healthy)
        holder = lan.settle()
        assert holder.election is not None
        assert not holder.is_drained
        for host in hosts:
            host.is_drained = False
            lan.start(host)
        assert lan.run(CALM) == {holder}


@pytest.mark.parametrize("seed", SEEDS)
def test_it_moves_only_when_it_must(seed: int) -> None:
    lan = Lan(seed)
    first = lan.settle()

    first.election = None  # its daemon restarts
    assert lan.run(5) == {first}
    lan.start(first)
    assert lan.run(CALM) == {first}

    lan.other_than(first).side = 1  # a standby is cut off, and takes it on its side
    lan.run(CALM)
    assert len(lan.holders) == 2
    lan.heal()
    assert lan.settle() is first

    first.side = 1
    lan.run(CALM)
    (second,) = set(lan.holders) - {first}
    lan.heal()
    assert lan.settle() is second

    lan.cut_power(second)
    lan.run(5 * STEP)
    (third,) = lan.holders
    lan.start(second)
    assert lan.run(CALM) == {third}


@pytest.mark.parametrize("seed", SEEDS[:3])
def test_a_dead_daemon_never_leaves_two_holders(seed: int) -> None:
    lan = Lan(seed)
    first = lan.settle()
    first.election = None
    for _ in range(round(CALM / STEP)):
        lan.run(STEP)
        assert len(lan.holders) <= 1
    assert lan.settle() is not first


@pytest.mark.parametrize("seed", SEEDS[:4])
def test_a_node_whose_ingress_listens_is_preferred(seed: int) -> None:
    lan = Lan(seed)
    first = lan.settle()
    second = lan.other_than(first)
    second.has_ingress = True
    assert lan.run(INGRESS_GRACE - 2) == {first}  # its own may be starting
    assert lan.settle() is second
    first.has_ingress = True
    second.has_ingress = False  # it restarts
    assert lan.run(5) == {second}
    second.has_ingress = True
    assert lan.run(CALM) == {second}

    lan.cut_power(second)
    lan.run(5 * STEP)
    assert lan.holders == [first]
    lan.cut_power(first)  # published ports still need the address
    assert not lan.settle().has_ingress


def test_an_address_that_another_machine_has_is_not_taken() -> None:
    lan = Lan(SEEDS[0])
    lan.has_stranger = True
    assert lan.run(CALM) == set()
    lan.has_stranger = False
    lan.settle()


def test_claims_to_all_addresses_fit_into_gossip() -> None:
    claims = {
        f"fd00::{n}": Claim(Stance.HOLDING, TERM_MAX, n % 2 == 1, n % 3 == 0)
        for n in range(FLOATING_IPS_MAX)
    }
    packed = own_facts(is_manager=True, booted_at=1.8e9, claims=pack_claims(claims))
    assert len(packed) + 48 <= FACTS_BYTES_MAX  # with room for the longest version
    facts = read_facts(packed)
    assert facts is not None
    assert unpack_claims(facts.claims) == {key_of(at): claim for at, claim in claims.items()}
    assert unpack_claims(b"\xff" * 13) == {}
