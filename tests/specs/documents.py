"""One document of each kind of object, with a value in every field that may have one."""

from __future__ import annotations

import json
from typing import Any

SECCOMP = {
    "defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [{"names": ["chmod"], "action": "SCMP_ACT_ERRNO", "errnoRet": 1, "args": []}],
}
MOUNTS = [
    {
        "Type": "bind",
        "Source": "/srv",
        "Target": "/srv",
        "ReadOnly": True,
        "BindOptions": {"Propagation": "rprivate"},
    },
    {
        "Type": "volume",
        "Source": "data",
        "Target": "/data",
        "VolumeOptions": {"NoCopy": True, "Labels": {"a": "b"}, "DriverConfig": {"Name": "local"}},
    },
    {"Type": "tmpfs", "Target": "/tmp", "TmpfsOptions": {"SizeBytes": 1 << 20, "Mode": 0o700}},
]
HEALTHCHECK = {
    "Test": ["CMD", "true"],
    "Interval": 10**9,
    "Timeout": 10**9,
    "Retries": 3,
    "StartPeriod": 10**9,
    "StartInterval": 10**9,
}
UPDATE = {
    "Parallelism": 1,
    "Delay": 10**9,
    "FailureAction": "pause",
    "Monitor": 10**9,
    "MaxFailureRatio": 0.5,
    "Order": "stop-first",
}
SERVICE: dict[str, Any] = {
    "Name": "web",
    "Labels": {"a": "b"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "busybox:1",
            "Command": ["sh"],
            "Args": ["-c", "true"],
            "Env": ["A=b"],
            "Hostname": "web",
            "Dir": "/srv",
            "User": "1:1",
            "Groups": ["2"],
            "Labels": {"a": "b"},
            "TTY": True,
            "OpenStdin": True,
            "ReadOnly": True,
            "Mounts": MOUNTS,
            "StopSignal": "SIGTERM",
            "StopGracePeriod": 10**9,
            "Healthcheck": HEALTHCHECK,
            "Hosts": ["10.0.0.1 db"],
            "DNSConfig": {"Nameservers": ["10.0.0.1"], "Search": ["a.b"], "Options": ["ndots:1"]},
            "Init": True,
            "Sysctls": {"net.ipv4.ip_forward": "0"},
            "CapabilityAdd": ["CAP_NET_RAW"],
            "CapabilityDrop": ["CAP_CHOWN"],
            "Ulimits": [{"Name": "nofile", "Soft": 1024, "Hard": 2048}],
            "OomScoreAdj": 100,
            "Privileges": {
                "Seccomp": {"Mode": "unconfined"},
                "AppArmor": {"Mode": "default"},
                "NoNewPrivileges": False,
            },
            "Secrets": [
                {
                    "SecretID": "secret",
                    "SecretName": "s",
                    "File": {"Name": "s", "UID": "1", "GID": "1", "Mode": 0o400},
                }
            ],
            "Configs": [
                {
                    "ConfigID": "config",
                    "ConfigName": "c",
                    "File": {"Name": "/c", "UID": "1", "GID": "1", "Mode": 0o444},
                }
            ],
        },
        "Resources": {
            "Limits": {"NanoCPUs": 10**9, "MemoryBytes": 64 << 20, "Pids": 100},
            "Reservations": {"NanoCPUs": 10**6, "MemoryBytes": 1 << 20},
        },
        "RestartPolicy": {
            "Condition": "any",
            "Delay": 10**9,
            "MaxAttempts": 3,
            "Window": 10**9,
        },
        "Placement": {
            "Constraints": ["node.hostname!=n9"],
            "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}],
            "MaxReplicas": 3,
        },
        "Networks": [{"Target": "back", "Aliases": ["w"]}],
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m", "max-file": "2"}},
        "ForceUpdate": 0,
        "Runtime": "container",
    },
    "Mode": {"Replicated": {"Replicas": 2}},
    "UpdateConfig": UPDATE,
    "RollbackConfig": UPDATE,
    "EndpointSpec": {
        "Mode": "vip",
        "Ports": [
            {
                "Name": "http",
                "Protocol": "tcp",
                "TargetPort": 80,
                "PublishedPort": 8080,
                "PublishMode": "ingress",
            }
        ],
    },
    "Swarmlet": {
        "Offline": "keep",
        "ReplaceAfter": 10**9,
        "PullPolicy": "missing",
        "NetworkIn": 10**6,
        "NetworkOut": 10**6,
        "Userns": "private",
        "Landlock": ["ro:/usr"],
        "Ports": [
            {"Target": 80, "Published": 8080, "Protocol": "tcp", "IP": "10.0.0.1", "Interface": ""}
        ],
    },
}


def with_profile(profile: Any) -> dict[str, Any]:
    """A service whose containers have this seccomp profile."""
    import base64

    text = base64.b64encode(json.dumps(profile).encode()).decode()
    return {
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "busybox:1",
                "Privileges": {"Seccomp": {"Mode": "custom", "Profile": text}},
            }
        },
    }


NETWORK = {
    "Name": "front",
    "Driver": "overlay",
    "Labels": {"a": "b"},
    "Internal": False,
    "Attachable": True,
    "Ingress": False,
    "IPAM": {
        "Driver": "default",
        "Config": [{"Subnet": "10.5.0.0/24", "Gateway": "10.5.0.1"}],
    },
    "Options": {"com.docker.network.driver.mtu": "1400"},
    "Scope": "swarm",
    "EnableIPv4": True,
}
LAN = {
    "Name": "plant",
    "Driver": "macvlan",
    "Scope": "swarm",
    "EnableIPv6": True,
    "IPAM": {
        "Config": [
            {"Subnet": "10.7.0.0/24", "Gateway": "10.7.0.1", "IPRange": "10.7.0.64/27"},
            {"Subnet": "fd00:7::/64", "Gateway": "fd00:7::1"},
        ]
    },
    "Options": {"parent": "eth0", "macvlan_mode": "bridge"},
}
LOCAL_NETWORK = {
    "Name": "here",
    "Driver": "bridge",
    "Labels": {"a": "b"},
    "Internal": True,
    "IPAM": {"Config": [{"Subnet": "10.6.0.0/24", "Gateway": "10.6.0.1"}]},
    "Options": {"com.docker.network.driver.mtu": "1400"},
}
VOLUME = {"Name": "data", "Driver": "local", "Labels": {"a": "b"}, "DriverOpts": {}}
TOKEN = {"Role": "worker", "TTL": 10**12, "Uses": 2, "Labels": {"a": "b"}}
CLUSTER = {
    "Name": "default",
    "Labels": {"a": "b"},
    "Orchestration": {"TaskHistoryRetentionLimit": 3},
    "Raft": {"SnapshotInterval": 10000},
    "Dispatcher": {"HeartbeatPeriod": 2 * 10**9},
    "CAConfig": {"NodeCertExpiry": 10**16, "ForceRotate": 0},
    "TaskDefaults": {},
    "EncryptionConfig": {"AutoLockManagers": False},
    "Swarmlet": {
        "GossipPreset": "lan",
        "GossipKnobs": {"suspicion_mult": "4"},
        "GossipKeyLife": 10**13,
        "DaemonGrace": 10**10,
    },
}
CONTAINER: dict[str, Any] = {
    "Image": "busybox:1",
    "Entrypoint": ["sh"],
    "Cmd": ["-c", "true"],
    "Env": ["A=b"],
    "Labels": {"a": "b"},
    "Hostname": "box",
    "Domainname": "a.b",
    "User": "1:1",
    "WorkingDir": "/srv",
    "Tty": True,
    "OpenStdin": True,
    "StdinOnce": True,
    "AttachStdin": True,
    "AttachStdout": True,
    "AttachStderr": True,
    "StopSignal": "SIGTERM",
    "StopTimeout": 3,
    "Healthcheck": HEALTHCHECK,
    "ExposedPorts": {"80/tcp": {}},
    "Volumes": {"/anonymous": {}},
    "HostConfig": {
        "Binds": ["/srv:/srv:ro", "named:/named"],
        "Mounts": MOUNTS[1:2],
        "Tmpfs": {"/tmp": "size=64m"},
        "VolumesFrom": [],
        "NetworkMode": "bridge",
        "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]},
        "PublishAllPorts": False,
        "Dns": ["10.0.0.1"],
        "DnsSearch": ["a.b"],
        "DnsOptions": ["ndots:1"],
        "ExtraHosts": ["db:10.0.0.1"],
        "GroupAdd": ["2"],
        "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3},
        "AutoRemove": False,
        "ConsoleSize": [24, 80],
        "Privileged": False,
        "ReadonlyRootfs": True,
        "Init": True,
        "CapAdd": ["NET_RAW"],
        "CapDrop": ["CHOWN"],
        "Devices": [
            {"PathOnHost": "/dev/null", "PathInContainer": "/dev/x", "CgroupPermissions": "rw"}
        ],
        "DeviceCgroupRules": ["c 13:* rwm"],
        "Ulimits": [{"Name": "nofile", "Soft": 1024, "Hard": 2048}],
        "Sysctls": {"net.ipv4.ip_forward": "0"},
        "ShmSize": 1 << 20,
        "OomScoreAdj": 100,
        "IpcMode": "private",
        "PidMode": "",
        "UTSMode": "",
        "CgroupnsMode": "private",
        "UsernsMode": "",
        "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}},
        "MaskedPaths": ["/proc/kcore"],
        "ReadonlyPaths": ["/proc/sys"],
        "Annotations": {"a": "b"},
        "SecurityOpt": ["seccomp=unconfined", "landlock=ro:/usr"],
        "Memory": 64 << 20,
        "MemorySwap": 128 << 20,
        "MemoryReservation": 32 << 20,
        "NanoCpus": 10**9,
        "CpuShares": 512,
        "CpusetCpus": "0",
        "CpusetMems": "0",
        "PidsLimit": 100,
        "BlkioDeviceReadBps": [{"Path": "/dev/null", "Rate": 1 << 20}],
        "StorageOpt": {},
    },
    "NetworkingConfig": {
        "EndpointsConfig": {"bridge": {"Aliases": [], "MacAddress": "02:00:00:00:00:01"}}
    },
}
NODE = {"Name": "n", "Labels": {"a": "b"}, "Role": "worker", "Availability": "active"}
PAYLOAD = {"Name": "p", "Labels": {"a": "b"}, "Data": "YQ=="}
