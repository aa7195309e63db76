"""What the daemon loads before anybody asked for it: the fixed part of its memory."""

from __future__ import annotations

import subprocess
import sys

import pytest

#: What cost memory once and is needed seldom or never, with the megabytes that it cost.
LATER = {
    "asyncio": 5.0,
    "click": 1.5,  # the command line's
    "dnslib": 2.5,  # the resolver has its own few lines
    "pyroute2": 12.0,
    "rich": 4.0,
    "importlib.metadata": 1.0,
    "tarfile": 0.4,
    "urllib.request": 2.0,
    "http.client": 1.0,
    "difflib": 0.2,
    "swarmlet.images.registry": 0.3,
    "swarmlet.api.convert.create": 0.6,
    "swarmlet.api.host.images": 0.5,
    "swarmlet.runtime.logs.reader": 0.3,
    "swarmlet.runtime.zygote": 0.2,
    # What only a host in a swarm needs.
    "cryptography": 3.0,
    "raft": 2.5,
    "swarmlet.identity": 0.5,
    "swarmlet.manager.control": 1.5,
    "swarmlet.swim": 1.0,
    "swarmlet.transport": 0.5,
}


def loaded_by(module: str) -> set[str]:
    script = f"import sys, {module}; print(*sys.modules)"
    run = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=True
    )
    return set(run.stdout.split())


@pytest.fixture(scope="module")
def loaded() -> set[str]:
    return loaded_by("swarmlet.daemon.main")


@pytest.mark.parametrize("module", LATER)
def test_is_loaded_when_it_is_needed(module: str, loaded: set[str]) -> None:
    assert "swarmlet.daemon.daemon" in loaded
    assert module not in loaded


def test_a_worker_loads_nothing_of_managers() -> None:
    loaded = loaded_by("swarmlet.daemon.membership, swarmlet.api.cluster.membership")
    assert "swarmlet.daemon.node" in loaded
    of_managers = ("raft", "swarmlet.manager", "swarmlet.cluster.store")
    found = {name for name in loaded if name.startswith(of_managers)}
    assert found == {"swarmlet.manager", "swarmlet.manager.errors"}  # why a call is refused


def test_a_manager_loads_nothing_for_certificates_before_an_issuer_is_enabled() -> None:
    loaded = loaded_by("swarmlet.daemon.manager, swarmlet.api.cluster.proxies")
    ours = "daemon.certifier", "manager.certificates", "model.servercertificates", "identity.siteca"
    assert loaded.isdisjoint({"acme", "requests", *(f"swarmlet.{name}" for name in ours)})


def test_a_manager_loads_nothing_for_alerts_before_there_is_one_and_never_apprise() -> None:
    api = "swarmlet.api.cluster.services, swarmlet.api.monitoring.routes"
    loaded = loaded_by(f"swarmlet.daemon.node, swarmlet.daemon.manager, {api}")
    assert [name for name in loaded if "alert" in name or "incidents" in name] == []
    assert loaded_by("swarmlet.daemon.alerting").isdisjoint({"apprise", "requests"})


TRIMMED = """
import contextlib, gc, runpy, sys, typing
with contextlib.suppress(KeyError):  # it has loaded all, and misses its options
    runpy.run_module("swarmlet.daemon", run_name="__main__")
from swarmlet.daemon.latemodules import keep_late_modules
keep_late_modules()
import swarmlet.daemon.manager, trio
from swarmlet.daemon.daemon import Daemon, lasting_listener
from swarmlet.manager.kinds import Put, listed
for function in (
    Daemon.run, Daemon.node.fget, lasting_listener.__wrapped__, listed, trio.sleep_until
):
    assert not function.__annotations__, function
assert typing.get_type_hints(Put)["now"] is float
gc.disable()  # as in a thread with descriptors of its own, where no collection may run
collections = gc.get_stats()
import swarmlet.images.registry
assert gc.get_stats() == collections
unused = {name for names in swarmlet.daemon.loader.UNUSED.values() for name in names}
assert swarmlet.daemon.loader.UNUSED.keys() <= sys.modules.keys()
assert unused.isdisjoint(sys.modules)
assert trio.DTLSEndpoint.__name__ == "DTLSEndpoint"
"""


def test_the_daemon_keeps_annotations_of_classes_only_and_skips_unused_modules() -> None:
    subprocess.run([sys.executable, "-c", TRIMMED], timeout=60, check=True)
