"""What a node gives the dashboard's process (addons/dashboard), which proxies.py supervises.

A manager takes the certificate from its own copy of the state. So it needs no leader, and autolock
protects the key. A worker gets only the managers' addresses: while it holds a floating IP, it
forwards the clients to one of them.

The process has no access to the daemon's own socket, so the two share files in the run directory:

    dashboard/certificate    the chain and the key; another certificate restarts the process
    dashboard/state          from the process: its argument, and why it does not serve
"""

from __future__ import annotations

import hashlib
import json
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from swarmlet.agent.agent import Agent
from swarmlet.cluster.store import Store
from swarmlet.files.durable import write_atomically
from swarmlet.model import Proxy
from swarmlet.model.proxies import DASHBOARD, parse_listen
lazy from swarmlet.manager.certificates import dashboard_certificate

#: Seconds between two looks at whether a manager has read its state.
STORE_LOOK = 0.5


def remove_files(run_dir: Path) -> None:
    shutil.rmtree(run_dir / DASHBOARD, ignore_errors=True)


class NodeDashboard:
    def __init__(self, agent: Agent, store: Callable[[], Store | None], run_dir: Path) -> None:
        self._agent, self._store, self._run_dir = agent, store, run_dir
        self._fault = ""

    def _is_manager(self) -> bool:
        cluster = self._agent.cluster()
        own = self._agent.network.node
        return cluster is not None and any(one.node == own for one in cluster.managers)

    def arguments(self, settings: Proxy) -> tuple[str, ...] | None:
        """Return the process's arguments: () if none is to run, None if that is not known yet."""
        self._fault = ""
        if (store := self._store()) is None:
            return None if self._is_manager() else self._of_forwarder(settings)
        try:
            if not (pem := dashboard_certificate(store.state, settings)):
                return None
            folder = self._store_certificate(pem)
        except (ValueError, OSError) as exc:
            self._fault = f"it has no certificate: {exc}"
            return ()
        document = {
            "Listen": settings.listen_tls,
            "Socket": str(self._run_dir / "users.sock"),
            "Folder": str(folder),
            "Digest": hashlib.sha256(pem).hexdigest()[:16],
        }
        return (json.dumps(document),)

    def _store_certificate(self, pem: bytes) -> Path:
        path = self._run_dir / DASHBOARD / "certificate"
        if not path.exists() or path.read_bytes() != pem:
            path.parent.mkdir(mode=0o700, exist_ok=True)
            write_atomically(path, pem, sync=False)
        return path.parent

    def _of_forwarder(self, settings: Proxy) -> tuple[str, ...]:
        cluster = self._agent.cluster()
        address, _ = parse_listen(settings.listen_tls, "")
        if cluster is None or cluster.floating is None or address not in ("", "0.0.0.0", "::"):
            return ()
        remove_files(self._run_dir)  # of a manager that was demoted
        document = {
            "Listen": settings.listen_tls,
            "FloatingIPs": list(cluster.floating.addresses),
            "Managers": sorted(one.address for one in cluster.managers),
        }
        return (json.dumps(document),)

    def waits(self) -> list[Callable[[], Awaitable[None]]]:
        """Return what ends when arguments() may have changed although the assignment has not."""
        if (store := self._store()) is not None:
            return [partial(store.wait_beyond, store.state.index)]
        return [partial(trio.sleep, STORE_LOOK)] if self._is_manager() else []

    def error(self, arguments: tuple[str, ...] | None) -> str | None:
        """Return why the process does not serve; "" if it does, None if it is starting."""
        with suppress(OSError, ValueError):
            argument, error = json.loads((self._run_dir / DASHBOARD / "state").read_bytes())
            if (argument,) == arguments:
                return str(error)
        return self._fault or None
