"""Kubernetes' container runtime interface (CRI) v1: pods on the containers of this host.

What for
    A kubelet, or a person with `crictl`, talks gRPC on a Unix socket. `swarmlet cri` is a program
    of its own and a client of the daemon beside it: the daemon is as small without Kubernetes.

The life of a pod
    1. RunPodSandbox makes a container that only sleeps (pause.py): it keeps the pod's network, host
       name and IPC. What the daemon has no word for is in its labels (convert.py, pure).
    2. CreateContainer makes one that joins the namespaces of the first, StartContainer starts it.
    3. logs.py copies what it writes to the file that the kubelet named, in the form that it reads.
    4. Exec, Attach and PortForward answer with an address; streaming.py serves it, over SPDY
       (spdy.py) or WebSocket, as `kubectl` and `crictl` ask for it.
    5. StopPodSandbox and RemovePodSandbox end it all, however often they are called.

What always holds
    - Nothing is kept here: after a restart all is read from the daemon's containers.
    - Stopping and removing what is gone is no failure.
    - A refusal of the daemon reaches the client as a status of gRPC, in the daemon's words.

messages.py has the protocol's table, runtime.py and images.py its two services, server.py the
socket. Needs the packages of the extra `swarmlet[build]`, as BuildKit's clients do.
"""
