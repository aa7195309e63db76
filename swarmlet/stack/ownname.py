"""Warnings for a service that means its own container by its name. Pure.

That is right on one host. In a swarm the name is a virtual address: no program can listen there,
and it leads to a task only after the task's health check has passed.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from fnmatch import fnmatchcase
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
#: With LDAP, to bind is to log in.
_BIND_VARIABLE = re.compile(
    r"(?!\w*(?:ADVERTISE|LDAP\w*_BIND))(?:\w*_)?(?:LISTEN|LISTENERS|BIND)(?:_\w*)?="
)


def tell_own_name(spot: Spot, spec: Mapping[str, Any]) -> None:
    """Remark on the service at *spot*, which is written as *spec*."""
    task = spec["TaskTemplate"]
    container = task["ContainerSpec"]
    names = {alias for network in task["Networks"] for alias in network.get("Aliases", ())}
    # These are in its /etc/hosts.
    names -= {name for name in names if _may_be(container.get("Hostname", ""), name, spec["Name"])}
    names -= set(" ".join(container.get("Hosts", ())).split())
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


def _may_be(hostname: str, name: str, service: str) -> bool:
    """Whether *hostname*, or its first part, can be *name* once its templates are filled in."""
    known = re.sub(r"\{\{ *\.Service\.Name *\}\}", lambda _: service, hostname)
    pattern = re.sub(r"\{\{[^{}]*\}\}", "?*", known)
    # A template alone, such as {{.Node.Hostname}}, would fit every name.
    patterns = (one for one in (pattern, pattern.partition(".")[0]) if one.strip("?*.-_"))
    return any(fnmatchcase(name, one) for one in patterns)


def _names_host(text: str, name: str) -> bool:
    host = re.escape(name)
    text = _NO_HOST.sub("", text)
    # Next to a template or a variable it is only a part of a name.
    return bool(re.search(rf"{_BEFORE_HOST}{host}(?![\w.${{-])|(?<![\w.}}-]){host}:\d+\b", text))
