"""The fields that Docker's documents omit when empty, and the zero values that templates see. Pure.

Docker's client fills Go's records, which have every field. Ours has the JSON alone, and could not
tell a field that is empty from one that is misspelt.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

#: What a document has only if there is something to say: `{{if .State.Health}}` asks whether.
#: With what stands for it then.
SOMETIMES: Mapping[str, Any] = {
    **dict.fromkeys(("Health", "Healthcheck", "Mounts", "Shell", "StopSignal", "StopTimeout")),
    **dict.fromkeys(("Templating", "UsageData", "Peers", "SizeRootFs", "SizeRw")),
    **dict.fromkeys(("Gateway", "IPRange"), ""),
    "AuxiliaryAddresses": {},
    # Of services, tasks and nodes.
    **dict.fromkeys(("UpdateStatus", "PreviousSpec", "JobStatus", "ServiceStatus")),
    **dict.fromkeys(("Replicated", "Global", "ReplicatedJob", "GlobalJob")),
    **dict.fromkeys(("UpdateConfig", "RollbackConfig", "LogDriver", "CompletedAt")),
    **dict.fromkeys(("ManagerStatus", "ContainerStatus")),
    **dict.fromkeys(("Message", "Err", "NodeID"), ""),
    **dict.fromkeys(("VirtualIPs", "NetworksAttachments", "Constraints", "Preferences"), ()),
    "Leader": False,
    "Slot": 0,
}
#: The same for names that stay mistakes elsewhere, by a field that such a document always has.
BESIDE: Mapping[str, Mapping[str, Any]] = {
    "Destination": {"Name": "", "Driver": ""},  # of a container's mounts only volumes have them
    "Mountpoint": {"Status": {}},  # what a volume's driver has to say
    "Availability": {"Name": ""},
    "TargetPort": {"Name": "", "PublishedPort": 0},
    "ForceUpdate": {"Networks": ()},
    "StopGracePeriod": {
        **dict.fromkeys(("Command", "Args", "Env", "Hosts", "Secrets", "Configs"), ()),
        **dict.fromkeys(("User", "Dir", "Hostname"), ""),
        **dict.fromkeys(("Groups", "CapabilityAdd", "CapabilityDrop", "Ulimits"), ()),
        **dict.fromkeys(("ReadOnly", "TTY", "OpenStdin"), False),
        "Labels": {},
        "Sysctls": {},
        "Privileges": None,
    },
}
#: Where each document has other keys: `{{if .Config.Labels.backup}}` asks for one.
MAPS = (".Attributes", ".Config.Labels", ".Spec.Labels", ".NetworkSettings.Networks")
#: What is absent from a document that may be empty, by the end of the path that leads to it.
BELOW: Mapping[str, Mapping[str, Any]] = {
    **{
        end: {"Ports": ()}
        for end in (".Endpoint", ".Endpoint.Spec", ".EndpointSpec", ".PortStatus")
    },
    ".Limits": {"NanoCPUs": 0, "MemoryBytes": 0, "Pids": 0},
    ".Reservations": {"NanoCPUs": 0, "MemoryBytes": 0, "GenericResources": ()},
    ".Description.Resources": {"GenericResources": ()},
    ".Placement": {"MaxReplicas": 0, "Platforms": ()},
    ".RestartPolicy": {"Window": None},
    ".Healthcheck": dict.fromkeys(
        ("Interval", "Timeout", "Retries", "StartPeriod", "StartInterval"), 0
    ),
}
