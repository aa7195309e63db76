"""The labels by which `swarmlet cri` and the daemon know the containers of pods. Pure."""

from __future__ import annotations

#: What a container is: `sandbox` or `container`.
KIND = "com.swarmlet.cri"
#: The pod of a container.
POD = "com.swarmlet.cri.pod"
#: The configuration, and for a container that of its pod's folder of logs.
CONFIG, LOGS = "com.swarmlet.cri.config", "com.swarmlet.cri.logs"
POD_LABELS = (KIND, POD, CONFIG, LOGS)
