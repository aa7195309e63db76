"""What a daemon will parse later is parsed when it is given: for services and for `run` alike."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

from tests.e2e.cluster import swarm

pytestmark = pytest.mark.level5


def seccomp(**more: Any) -> str:
    return json.dumps({"defaultAction": "SCMP_ACT_ALLOW", **more})


def blocking(**more: Any) -> str:
    return seccomp(syscalls=[{"names": ["chmod"], "action": "SCMP_ACT_ERRNO", **more}])


#: Profiles of system calls, and what is said of each.
PROFILES = [
    ("[]", "must be an object"),
    ("{", "not JSON"),
    ("[" * 100_000, "not JSON"),
    ("{}", "defaultAction"),
    (seccomp(defaultErrnoRet="1"), "defaultErrnoRet"),
    (seccomp(syscals=[]), "syscals"),
    (seccomp(syscalls={}), "syscalls"),
    (seccomp(syscalls=["chmod"]), "syscalls[0]"),
    (seccomp(architectures="SCMP_ARCH_X86"), "architectures"),
    (seccomp(listenerPath="/run/x"), "listenerPath"),
    (blocking(names="chmod"), "names"),
    (blocking(names=[5]), "names[0]"),
    (blocking(names=[]), "names"),
    (blocking(action="NO"), "action"),
    (blocking(errnoRet="1"), "errnoRet"),
    (blocking(errnoRet=1 << 20), "errnoRet"),
    (blocking(args=[{"index": 9, "op": "SCMP_CMP_EQ"}]), "args[0].index"),
    (blocking(args=[{"index": 1, "op": "SCMP_CMP_EQ", "value": "1"}]), "args[0].value"),
    (blocking(args=[{"index": 1, "value": 1}]), "args[0].op"),
    (blocking(includes=["amd64"]), "includes"),
    (blocking(includes={"caps": ["SYS_ADMIN"]}), "caps[0]"),
    (blocking(excludes={"minKernel": 5}), "minKernel"),
]

#: Where a service has it, the wrong value, and a word of the refusal.
SERVICE: list[tuple[str, Any, str]] = [
    ("Hostname", "{{.No}}", "hostname: '{{.No}}'"),
    ("Hostname", "a" * 70, "Hostname"),
    ("Env", ["A={{.No}}"], "env A: its template"),
    ("Command", ["a\0b"], "Command[0]"),
    ("Dir", "/a\0b", "Dir"),
    ("User", "a\nb", "User"),
    ("Groups", [""], "Groups"),
    ("CapabilityAdd", ["FLY"], "CapabilityAdd"),
    ("CapabilityDrop", ["FLY"], "CapabilityDrop"),
    ("Ulimits", [{"Name": "no", "Soft": 1, "Hard": 1}], "Ulimits[0]"),
    ("Ulimits", [{"Name": "nofile", "Soft": 2, "Hard": 1}], "Ulimits[0]"),
    ("Sysctls", {"kernel.panic": "1"}, "Sysctls.kernel.panic"),
    ("Sysctls", {"net.core.somaxconn": "1\n2"}, "Sysctls.net.core.somaxconn"),
    ("StopSignal", "SIGNO", "StopSignal"),
    ("Hosts", ["10.0.0.300 a"], "hosts[0]"),
    ("DNSConfig", {"Nameservers": ["no"]}, "nameservers[0]"),
    ("DNSConfig", {"Search": ["a b"]}, "dns-search"),
    ("DNSConfig", {"Options": ["a b"]}, "dns-option"),
    ("Healthcheck", {"Test": ["CMD-SHELL", "http://elsewhere/"]}, "Healthcheck.Test"),
    ("Healthcheck", {"Test": ["CMD-SHELL", "tcp://:70000"]}, "Healthcheck.Test"),
    ("Healthcheck", {"Test": ["CMD", "a\0"]}, "Healthcheck.Test"),
    ("Healthcheck", {"Test": ["CMD", "a"], "Interval": "5s"}, "Healthcheck.Interval"),
    ("Mounts", [{"Type": "bind", "Source": "/", "Target": "/proc"}], "Mounts[0].Target"),
    ("Mounts", [{"Type": "volume", "Source": "a/b", "Target": "/a"}], "mount source: 'a/b'"),
    (
        "Mounts",
        [{"Source": "/", "Target": "/a", "BindOptions": {"Propagation": "wide"}}],
        "propagation",
    ),
    (
        "Mounts",
        [{"Source": "/", "Target": "/a", "VolumeOptions": {"NoCopy": True}}],
        "Mounts[0].VolumeOptions",
    ),
    (
        "Mounts",
        [{"Type": "tmpfs", "Target": "/a", "TmpfsOptions": {"Mode": 1 << 20}}],
        "Mounts[0].mode",
    ),
]
TASK: list[tuple[str, Any, str]] = [
    ("LogDriver", {"Name": "gelf"}, "gelf"),
    ("LogDriver", {"Options": {"max-size": "much"}}, "max-size"),
    ("LogDriver", {"Options": {"tag": "{{.No}}"}}, "tag"),
    ("LogDriver", {"Options": {"labels-regex": "("}}, "labels-regex"),
    ("LogDriver", {"Options": {"mode": "fast"}}, "mode"),
    ("LogDriver", {"Options": {"no": "1"}}, "'no'"),
    ("Resources", {"Limits": {"Pids": 1 << 40}}, "Limits.pids"),
    ("RestartPolicy", {"Delay": "5s"}, "RestartPolicy.Delay"),
]
OURS: list[tuple[str, Any, str]] = [
    ("AppArmor", "a b", "Swarmlet.AppArmor"),
    ("Landlock", ["rw:/a/../b"], "Swarmlet.Landlock[0]"),
    ("Landlock", ["/a"], "landlock[0]"),
    ("PullPolicy", "often", "Swarmlet.PullPolicy"),
]

#: The same kinds of a container by hand.
CONTAINER: list[tuple[str, Any, str]] = [
    ("Hostname", "a b", "hostname"),
    ("Cmd", ["a\0b"], "Cmd"),
    ("User", "a\nb", "user"),
    ("WorkingDir", "a/b", "WorkingDir"),
    ("StopSignal", "SIGNO", "stop_signal"),
    ("Healthcheck", {"Test": ["CMD-SHELL", "http://elsewhere/"]}, "Healthcheck.Test"),
    ("Healthcheck", {"Test": ["CMD"]}, "Healthcheck.Test"),
]
HOST: list[tuple[str, Any, str]] = [
    ("GroupAdd", [""], "groups"),
    ("CapAdd", ["FLY"], "capabilities.add"),
    ("Ulimits", [{"Name": "no", "Soft": 1, "Hard": 1}], "Ulimits[0]"),
    ("Sysctls", {"kernel.panic": "1"}, "sysctls.kernel.panic"),
    ("ExtraHosts", ["a:no"], "ExtraHosts[0]"),
    ("Dns", ["no"], "Dns[0]"),
    ("DnsSearch", ["a b"], "dns-search"),
    ("Binds", ["/:/proc"], "mounts[0].target"),
    ("Tmpfs", {"/a": "size=much"}, "Tmpfs./a"),
    ("Mounts", [{"Type": "tmpfs", "Target": "/a", "TmpfsOptions": {"Options": "x"}}], "Options"),
    ("DeviceCgroupRules", ["c 99999999999:1 rwm"], "device_rules[0]"),
    ("DeviceCgroupRules", ["d 1:1 rwm"], "DeviceCgroupRules[0]"),
    ("LogConfig", {"Config": {"max-size": "much"}}, "max-size"),
    ("LogConfig", {"Config": {"no": "1"}}, "'no'"),
    ("PidsLimit", 1 << 40, "pids_max"),
    ("CpusetCpus", "some", "cpuset_cpus"),
    ("SecurityOpt", ["apparmor=a b"], "apparmor"),
    ("SecurityOpt", ["landlock=rw:/a/../b"], "landlock"),
    *(("SecurityOpt", [f"seccomp={text}"], word) for text, word in PROFILES),
]


def services() -> list[tuple[dict[str, Any], str]]:
    """Each wrong value in a service that is right otherwise."""
    found = []

    def add(word: str, *, task: Any = None, ours: Any = None, **container: Any) -> None:
        container = {"Image": "busybox", "Args": ["true"], **container}
        template = {"ContainerSpec": container, **(task or {})}
        found.append(({"Name": "a", "TaskTemplate": template, "Swarmlet": ours or {}}, word))

    for field, value, word in SERVICE:
        add(word, **{field: value})
    for field, value, word in TASK:
        add(word, task={field: value})
    for field, value, word in OURS:
        add(word, ours={field: value})
    for text, word in PROFILES:
        profile = {"Mode": "custom", "Profile": base64.b64encode(text.encode()).decode()}
        add(word, Privileges={"Seccomp": profile})
    return found


def containers() -> list[tuple[dict[str, Any], str]]:
    body = {"Image": "busybox", "Cmd": ["true"]}
    found = [({**body, field: value}, word) for field, value, word in CONTAINER]
    return found + [({**body, "HostConfig": {field: value}}, word) for field, value, word in HOST]


async def test_wrong_values_are_refused_when_they_are_given() -> None:
    async with swarm(1, 0) as s:
        wrong = []
        for target, rows in (
            ("/services/create", services()),
            ("/containers/create", containers()),
        ):
            for body, word in rows:
                answer = await s.first.api("POST", target, json.dumps(body).encode())
                message = json.loads(answer.body).get("message", "")
                if answer.status != 400 or word.lower() not in message.lower():
                    wrong.append((target, word, answer.status, message[:200]))
        assert not wrong, "\n".join(map(str, wrong))
        create = ("swarmlet", "service", "create", "-d", "busybox")
        flags = ("--log-opt", "no=1", "no"), ("--health-cmd", "tcp://:0", "needs a port")
        for flag, value, word in flags:
            done = await s.first.run(*create[:-1], flag, value, create[-1], check=False)
            assert done.code == 1, done
            assert word in done.stderr, done
        assert (await s.first.api("GET", "/services")).body.strip() == b"[]"
