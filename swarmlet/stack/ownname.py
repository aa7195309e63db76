"""Warnings for a service that means its own container by its name. Pure.

That is right on one host. In a swarm the name is a virtual address: no program can listen there,
and it leads to a task only after the task's health check has passed.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from swarmlet.stack.tree import Spot

#: What stands before a host that has no port behind it.
_BEFORE_HOST = r"(?:://|(?<!\S)(?:-h|-z|--host|--bind(?:[_-]\w+)?)[ =]?)"
#: Where a name is not looked up: as a user, in a header, or in a URL that curl sends elsewhere.
_NO_HOST = re.compile(
    r"(?<=//)[^\s/@]*@|(?<!\S)(?:-u|--user)[ =]?[^\s/]+(?!\S)|\bHost: ?\S+"
    r"|^.*--(?:unix-socket|resolve|connect-to)\b.*"
)
_BIND_FLAG = re.compile(r"--(?:bind|listen)[\w-]*[ =]\S+")
_BIND_VARIABLE = re.compile(r"(?!\w*ADVERTISE)(?:\w*_)?(?:LISTEN|LISTENERS|BIND)(?:_\w*)?=")


def tell_own_name(spot: Spot, spec: Mapping[str, Any]) -> None:
    """Remark on the service at *spot*, which is written as *spec*."""
    task = spec["TaskTemplate"]
    container = task["ContainerSpec"]
    names = {alias for network in task["Networks"] for alias in network.get("Aliases", ())}
    # These are in its /etc/hosts.
    hostname = container.get("Hostname", "")
    names -= {hostname, hostname.partition(".")[0], *" ".join(container.get("Hosts", ())).split()}
    check = " ".join(container.get("Healthcheck", {}).get("Test", ())[1:])
    binds = _BIND_FLAG.findall(
        " ".join((*container.get("Command", ()), *container.get("Args", ())))
    )
    binds += filter(_BIND_VARIABLE.match, container.get("Env", ()))
    finds_itself = spec["EndpointSpec"]["Mode"] == "dnsrr" and not check
    for name in sorted(names):
        if _names_host(check, name):
            spot.at("healthcheck", "test").remark(
                f"asks {name}, which in a swarm leads only to tasks that are healthy already; "
                f"write localhost, or give the service `hostname: {name}`"
            )
        if not finds_itself and _names_host(" ".join(binds), name):
            spot.remark(
                f"listens at {name}, which in a swarm is not the task's own address; "
                f"write 0.0.0.0, or give the service `hostname: {name}`"
            )


def _names_host(text: str, name: str) -> bool:
    host = re.escape(name)
    text = _NO_HOST.sub("", text)
    return bool(re.search(rf"{_BEFORE_HOST}{host}(?![\w.-])|(?<![\w.-]){host}:\d+\b", text))
