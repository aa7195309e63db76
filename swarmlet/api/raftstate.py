"""How a manager's copy of the state stands, and the way out when most managers are lost."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftState:
    """One manager's server of Raft. Indexes count entries of the log."""

    server: int = 0
    role: str = ""  # leader, follower, candidate; "" while it takes no part
    leader: bool = False  # whether it leads, or hears from the leader
    term: int = 0
    commit_index: int = 0
    last_index: int = 0
    last_term: int = 0
    voters: int = 0
    #: The disk has lost something, and the others have not made it whole yet.
    recovering: bool = False
    disk_full: bool = False
    diverged: bool = False  # the state here is not what most have, and is being replaced
    log_key: int = 0  # the number of the key that seals the log here
    log_key_changing: bool = False  # some files are sealed with the key before still
    fault: str = ""  # why it takes no part, and what to do


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherManager:
    """What another manager says of itself; *error* if it cannot be asked."""

    name: str
    address: str
    state: RaftState = RaftState()
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """What is here, and what is known of the others."""

    here: RaftState
    others: tuple[OtherManager, ...] = ()
    damage: str = ""  # of the log here


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftPeer:
    """Another manager's server, as the leader sees it; *reason* is why it is not fully there."""

    reachable: bool = True
    reason: str = ""


class Recovery(Protocol):
    def state(self) -> RaftState:
        """Raises Unavailable: this node is not a manager."""
        ...

    def epoch(self) -> int:
        """Return the epoch of the swarm that this node takes part in; 0 if that is uncertain."""
        ...

    def recovery_key(self) -> str:
        """Return the recovery key in this manager's state, or "". Raises Unavailable."""
        ...

    def peers(self) -> Mapping[int, RaftPeer]:
        """The other managers by their servers, while this node leads."""
        ...

    async def survey(self) -> Survey:
        """Look at this manager's log, and ask the others for theirs. Raises Unavailable."""
        ...

    async def recover(self, *, force: bool) -> None:
        """Make this manager the only one, with what it has.

        Raises:
            Conflicting: a leader is there, so nothing needs to be recovered (unless *force*).
        """
        ...
