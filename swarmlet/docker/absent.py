"""What Docker's documents leave out when it is empty, and what a template reads there. Pure.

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
    "ForceUpdate": {"Networks": ()},
    "StopGracePeriod": {
        **dict.fromkeys(("Command", "Args", "Env", "Hosts", "Secrets", "Configs"), ()),
        **dict.fromkeys(("User", "Dir", "Hostname"), ""),
        "Labels": {},
    },
}
#: Where each document has other keys: `{{if .Config.Labels.backup}}` asks for one.
MAPS = (".Attributes", ".Config.Labels", ".Spec.Labels", ".NetworkSettings.Networks")
#: Of which a service has `Ports` only if it publishes some.
ENDPOINTS = (".Endpoint", ".Endpoint.Spec", ".EndpointSpec", ".PortStatus")
