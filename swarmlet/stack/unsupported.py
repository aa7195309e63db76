"""Keys of a Compose file that the swarm cannot keep, with what to write in their place. Data."""

from __future__ import annotations

_ADDRESSES = "is left out: the swarm gives out the addresses; use the name of the service"
_DEVICES = "name the devices themselves in devices"
_WEIGHT = "only limits are kept; write deploy.resources.limits.cpus"
_HOOKS = "write post_start, or do it in the entrypoint"
_SHARED = "write host, or the same as network_mode: service:NAME"

#: Keys of a service. Values without effect (an empty list, false) are ignored.
REFUSED = {
    "annotations": "is not kept; write labels",
    "blkio_config": "services have no limits of disk throughput; leave it out",
    "cpu_count": "exists on Windows only; write cpus",
    "cpu_percent": "exists on Windows only; write cpus",
    "cpu_period": "write cpus, which is the quota divided by the period",
    "cpu_quota": "write cpus, which is the quota divided by the period",
    "cpu_rt_period": _WEIGHT,
    "cpu_rt_runtime": _WEIGHT,
    "cpu_shares": _WEIGHT,
    "cpuset": "tasks are not bound to processors; write cpus",
    "credential_spec": "exists on Windows only",
    "device_cgroup_rules": _DEVICES,
    "ipc": _SHARED,
    "isolation": "exists on Windows only",
    "mem_swappiness": "write memswap_limit",
    "models": "models are not run here; run the server of the model as a service",
    "oom_kill_disable": "this is impossible for a task; write oom_score_adj",
    "pid": _SHARED,
    "pre_start": _HOOKS,
    "provider": "other programs are not called; write a service with an image",
    "storage_opt": "the file system of a task has no options; leave it out",
    "umask": "set it in the command, as `sh -c 'umask 027; exec …'`",
    "use_api_socket": "mount the socket as a volume: /var/run/docker.sock:/var/run/docker.sock",
    "uts": "each task has a name of its own; leave it out",
    "volumes_from": "name the volumes in both services",
}
#: Keys of a service's attachment to a network.
REFUSED_ATTACHED = {
    "interface_name": "interfaces have the swarm's names; leave it out",
    "link_local_ips": "the swarm gives out the addresses; leave it out",
    "mac_address": "the swarm gives out the addresses; leave it out",
}
#: Top-level sections.
REFUSED_SECTIONS = {
    "jobs": "not supported; a service that runs once has deploy.mode: replicated-job",
    "models": REFUSED["models"],
}
#: Keys without effect in a swarm that do no harm: a laptop's file may have them, and so may one
#: that runs on Docker's swarm, which leaves them out.
REMARKED = {
    "cgroup_parent": "is left out: each task has a cgroup of its own",
    "develop": "a stack watches no files; use `swarmlet compose watch` on one host",
    "external_links": "is left out: a service is found by its name in the networks that it has",
    "mac_address": "is left out: the swarm gives out the addresses",
}
#: The same, of a service's attachment to a network.
REMARKED_ATTACHED = {
    "gw_priority": "has no effect on a service; `swarmlet compose` has it on one host",
    "ipv4_address": _ADDRESSES,
    "ipv6_address": _ADDRESSES,
}
#: Values that ask for what every task has.
AS_IT_IS = {"ipc": ("private", "shareable"), "isolation": ("default",)}


def asks_for_the_usual(key: str, value: object) -> bool:
    return isinstance(value, str) and value.lower() in AS_IT_IS.get(key, ())
