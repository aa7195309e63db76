"""What programs do with docker-py, by groups: see test_clients.py."""

from __future__ import annotations

import io
import os
import select
import tarfile
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import docker
from docker.errors import APIError, BuildError, ContainerError, DockerException, ImageNotFound
from docker.types import (
    ConfigReference,
    ContainerSpec,
    EndpointSpec,
    Healthcheck,
    IPAMConfig,
    IPAMPool,
    LogConfig,
    Mount,
    Placement,
    Resources,
    RestartPolicy,
    SecretReference,
    ServiceMode,
    TaskTemplate,
    Ulimit,
    UpdateConfig,
)
from docker.utils.socket import next_frame_header, read_exactly

from tests.clients.groups import TIMEOUT, eventually, remove_containers, run_groups

IMAGE = "busybox:latest"
client = docker.from_env(timeout=TIMEOUT)
api = client.api


def sleeper(**more: Any) -> Any:
    return client.containers.run(IMAGE, ["sleep", "600"], detach=True, stop_signal="KILL", **more)


def next_output(socket: Any) -> bytes:
    """One frame, which may come in pieces."""
    _, size = next_frame_header(socket)
    return bytes(read_exactly(socket, size))


def refusal(call: Callable[[], object]) -> Exception | None:
    refused: Exception | None = None
    try:
        call()
    except DockerException as said:
        refused = said
    return refused


def status_of(call: Callable[[], object]) -> int:
    """The status with which *call* is refused; 0 if it is not."""
    refused = refusal(call)
    return int(refused.status_code) if isinstance(refused, APIError) else 0


def exec_() -> None:
    box = sleeper(environment={"A": "b"})
    for _ in range(20):  # the first output is never lost
        assert box.exec_run("echo hi") == (0, b"hi\n")
    assert box.exec_run(["sh", "-c", "echo out; echo err >&2; exit 3"], demux=True) == (
        3,
        (b"out\n", b"err\n"),
    )
    assert box.exec_run("test /dev/stdin -ef /dev/null")[0] == 0
    assert box.exec_run("echo x", stdout=False)[1] == b""
    assert box.exec_run(["sh", "-c", "echo out; echo err >&2"], stderr=False)[1] == b"out\n"
    assert box.exec_run("tty", tty=True)[1].startswith(b"/dev/pts/")
    plain, terminal = (box.exec_run("env", tty=tty)[1] for tty in (False, True))
    assert (b"TERM=" in plain, b"TERM=xterm" in terminal) == (False, True)
    assert box.exec_run("pwd", workdir="/tmp")[1] == b"/tmp\n"
    assert box.exec_run("id -u", user="1")[1] == b"1\n"
    for user in ("1", "1:2"):
        shown = api.exec_inspect(api.exec_create(box.id, "id", user=user))
        assert shown["ProcessConfig"]["user"] == user
    assert box.exec_run(["sh", "-c", "echo $A$C"], environment={"C": "d"})[1] == b"bd\n"
    assert b"".join(box.exec_run("seq 1 5000", stream=True)[1]).split()[-1] == b"5000"
    code, output = box.exec_run("nosuch")
    assert code == 127, code
    assert b"nosuch" in output
    for _ in range(10):  # as Nomad and Testcontainers for Go wait for the end
        asked = api.exec_create(box.id, ["sh", "-c", "exit 3"])["Id"]
        with api.exec_start(asked, socket=True):
            while (seen := api.exec_inspect(asked))["Running"]:
                pass
        assert seen["ExitCode"] == 3
    # The start says whether the output comes in frames, whatever the process has.
    for has_one, expected in ((False, b"hi"), (True, b"\1\0\0\0\0\0\0\2hi")):
        asked = api.exec_create(box.id, "echo -n hi", tty=has_one)["Id"]
        with api.exec_start(asked, tty=not has_one, socket=True) as raw:
            assert raw.read() == expected
    made = api.exec_create(box.id, "cat", stdin=True, detach_keys="ctrl-p,ctrl-q")["Id"]
    assert api.exec_inspect(made)["ExitCode"] is None
    socket = api.exec_start(made, socket=True)
    getattr(socket, "_sock", socket).sendall(b"typed\n")
    assert next_output(socket) == b"typed\n"
    socket.close()
    for named, typed in (("ctrl-x", b"\x18"), (None, b"\x10\x11")):
        made = api.exec_create(box.id, "sh", stdin=True, tty=True, detach_keys=named)["Id"]
        events = client.events(decode=True, since=1, filters={"event": "exec_detach"})
        with api.exec_start(made, tty=True, socket=True) as raw:
            getattr(raw, "_sock", raw).sendall(typed)
            raw.read()  # to its end
        assert made in (event["Actor"]["Attributes"]["execID"] for event in events)
        events.close()
        assert api.exec_inspect(made)["Running"] is True
    made = api.exec_create(box.id, "sleep 600")["Id"]
    assert api.exec_start(made, detach=True) == ""
    assert api.exec_inspect(made)["Running"] is True
    assert made in box.client.api.inspect_container(box.id)["ExecIDs"]
    assert status_of(lambda: api.exec_start(made, detach=True)) == 409
    # Tilt and other programs in Go attach and then start, and expect a good status of both.
    assert b"has already run" in api.exec_start(made)
    assert status_of(lambda: api.exec_start("0" * 64)) == 404
    box.remove(force=True)
    assert status_of(lambda: api.exec_create(box.id, "true")) == 404


def run() -> None:
    assert client.containers.run(IMAGE, "echo hello", remove=True) == b"hello\n"
    output = client.containers.run(
        IMAGE, ["sh", "-c", "echo a; echo b >&2"], stderr=True, remove=True
    )
    assert sorted(output.split()) == [b"a", b"b"]
    failed = refusal(lambda: client.containers.run(IMAGE, "sh -c 'echo why >&2; exit 4'"))
    assert isinstance(failed, ContainerError)
    assert (failed.exit_status, failed.stderr) == (4, b"why\n")
    missing = refusal(lambda: api.create_container("nosuch:1", "true"))
    assert isinstance(missing, ImageNotFound)
    assert "No such image" in str(missing)
    bare = refusal(lambda: client.containers.run(IMAGE, "ls /dev/shm", ipc_mode="none"))
    assert isinstance(bare, ContainerError)
    assert b"No such file" in bare.stderr


def create() -> None:
    """Every argument of containers.create, and what inspect shows of it."""
    client.volumes.create("kept")
    other = sleeper(name="other", volumes=["/shared"])
    box = client.containers.create(
        IMAGE,
        ["sleep 600"],
        name="/full",
        cap_add=["NET_ADMIN"],
        cap_drop=["MKNOD"],
        cpu_period=100000,
        cpu_quota=50000,
        cpu_shares=512,
        cpuset_cpus="0",
        device_cgroup_rules=["c 13:* rwm"],
        devices=["/dev/null:/dev/x:rwm"],
        dns=["10.0.0.53"],
        dns_opt=["ndots:1"],
        dns_search=["a.b"],
        domainname="a.b",
        entrypoint=["sh", "-c"],
        environment=["A=b"],
        extra_hosts={"db": "10.0.0.1"},
        group_add=["5"],
        healthcheck=Healthcheck(test=["CMD", "true"], interval=10**9),
        hostname="box",
        init=True,
        ipc_mode="private",
        labels=["a", "b"],
        log_config=LogConfig(type="json-file", config={"max-size": "1m"}),
        mem_limit="64m",
        mem_reservation="32m",
        memswap_limit="128m",
        mounts=[
            Mount("/m", "kept"),
            Mount("/t", None, type="tmpfs", tmpfs_size="1m", tmpfs_mode=0o1777),
        ],
        oom_score_adj=10,
        pids_limit=50,
        ports={"80/tcp": ("127.0.0.1", 18080), "90/udp": None, "91": [18091, 18092]},
        privileged=False,
        read_only=True,
        restart_policy={"Name": "on-failure", "MaximumRetryCount": 3},
        security_opt=["no-new-privileges"],
        shm_size="32m",
        stdin_open=True,
        stop_signal="SIGINT",
        storage_opt={},
        sysctls={"net.ipv4.ip_forward": "0"},
        tmpfs={"/tmp": "size=1m,uid=1000"},
        tty=True,
        ulimits=[Ulimit(name="nofile", soft=100, hard=200)],
        user="1:1",
        volumes={"kept": {"bind": "/v", "mode": "rw"}, "/etc": {"bind": "/e", "mode": "ro"}},
        volumes_from=["other"],
        working_dir="/tmp",
    )
    host = box.attrs["HostConfig"]
    assert box.name == "full"
    assert host["Binds"] == ["kept:/v:rw", "/etc:/e:ro"], host["Binds"]
    assert host["VolumesFrom"] == ["other"]
    assert (host["Memory"], host["CpuQuota"]) == (64 << 20, 50000)
    assert {m["Destination"] for m in box.attrs["Mounts"]} >= {"/v", "/e", "/m", "/t", "/shared"}
    assert host["Mounts"][1]["TmpfsOptions"] == {"SizeBytes": 1 << 20, "Mode": 0o1777}
    box.start()
    box.reload()
    assert box.status == "running"
    assert b"TERM=" not in box.exec_run("env")[1]  # that is for its own terminal
    assert box.ports["80/tcp"] == [{"HostIp": "127.0.0.1", "HostPort": "18080"}]
    assert client.containers.get("/full").id == box.id
    box.remove(force=True)
    other.remove(force=True, v=True)


def old_arguments() -> None:
    """What the low-level calls of older programs send."""
    host = api.create_host_config(
        mem_limit=0, links=None, lxc_conf={}, network_mode="default", oom_kill_disable=False
    )
    made = api.create_container(IMAGE, "true", host_config=host, runtime=None, detach=True)
    api.start(made["Id"])
    assert api.wait(made["Id"])["StatusCode"] == 0
    api.remove_container(made["Id"])
    made = api.create_container(IMAGE, ["ip", "link"], network_disabled=True)
    api.start(made["Id"])
    api.wait(made["Id"])
    assert b"eth0" not in api.logs(made["Id"])
    api.remove_container(made["Id"])
    # Not "db": the id of another container may begin like that.
    assert status_of(lambda: sleeper(links={"nosuch": "base"})) == 400  # on the default bridge
    net = client.networks.create("linked")
    db = sleeper(name="db", hostname="db", network="linked")
    box = sleeper(name="web", links={"db": "base"}, network="linked")
    assert box.exec_run("ping -c 1 -W 30 base")[0] == 0
    assert box.attrs["HostConfig"]["Links"] == ["db:base"]
    box.remove(force=True)
    db.remove(force=True)
    net.remove()


def lives() -> None:
    box = sleeper(name="life")
    assert [c.id for c in client.containers.list(filters={"name": "life"})] == [box.id]
    box.pause()
    box.reload()
    assert box.status == "paused"
    box.unpause()
    box.rename("life2")
    box.reload()
    assert box.name == "life2"
    box.update(mem_limit="64m", cpu_shares=100, restart_policy={"Name": "always"})
    box.update(restart_policy={"Name": "no"})
    assert box.top()["Titles"]
    assert box.top(ps_args="aux")["Processes"]
    assert box.stats(stream=False)["memory_stats"]["usage"] > 0
    assert next(iter(box.stats(stream=True, decode=True)))["name"] == "/life2"
    box.kill("SIGKILL")
    assert box.wait()["StatusCode"] == 137
    assert box.wait(condition="not-running")["StatusCode"] == 137
    assert status_of(box.kill) == 409
    for condition in ("next-exit", "removed"):
        # The head of the answer says that the daemon has begun to wait.
        url = f"{api.base_url}/containers/{box.id}/wait"
        end = api.post(url, params={"condition": condition}, stream=True, timeout=TIMEOUT)
        box.restart(timeout=0)
        box.stop(timeout=0)
        if condition == "removed":
            assert not select.select([end.raw], [], [], 0)[0]
            box.remove()
        assert end.json()["StatusCode"] == 137
    assert status_of(box.start) == 404
    assert client.containers.prune()["SpaceReclaimed"] >= 0


def streams() -> None:
    script = "trap 'echo three; exit' USR1; echo one; echo two >&2; while :; do sleep 0.1; done"
    box = client.containers.run(IMAGE, ["sh", "-c", script], detach=True)
    followed = box.logs(stream=True, follow=True)
    # The two outputs are two pipes: which is read first is open.
    assert {next(followed), next(followed)} == {b"one\n", b"two\n"}
    box.kill("SIGUSR1")
    assert b"".join(followed) == b"three\n"
    assert box.logs(stderr=False) == b"one\nthree\n"
    assert box.logs(tail=1) == b"three\n"
    assert box.logs(timestamps=True).startswith(b"20")
    assert box.logs(since=int(time.time()) + 100) == b""
    assert box.attach(logs=True, stream=False) == box.logs()
    assert box.wait()["StatusCode"] == 0
    box.remove()
    box = client.containers.create(IMAGE, "cat", stdin_open=True)
    socket = box.attach_socket(params={"stdin": 1, "stdout": 1, "stream": 1})
    box.start()
    getattr(socket, "_sock", socket).sendall(b"typed\n")
    assert next_output(socket) == b"typed\n"
    socket.close()
    box.remove(force=True)


def files() -> None:
    box = sleeper()
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        entry = tarfile.TarInfo("a")
        entry.size = 3
        tar.addfile(entry, io.BytesIO(b"abc"))
    assert box.put_archive("/tmp", buffer.getvalue())
    chunks, stat = box.get_archive("/tmp/a")
    assert (stat["name"], stat["size"]) == ("a", 3)
    with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
        assert tar.extractfile("a").read() == b"abc"
    assert {"Path": "/tmp/a", "Kind": 1} in box.diff()
    assert status_of(lambda: box.get_archive("/nosuch")) == 404
    assert len(b"".join(box.export())) > 1000
    check = {"Test": ["CMD", "true"], "Interval": 5 * 10**9}
    conf = {"Cmd": ["echo", "made"], "Env": ["X=y"], "Healthcheck": check}
    image = box.commit("made", "1", conf=conf, changes="USER 1")
    assert image.attrs["Config"]["Healthcheck"] == check
    # As programs do that make a container again from an image's configuration.
    again = {"Image": "made:1", "Shell": ["/bin/sh", "-c"], "OnBuild": ["RUN true"]}
    client.api.remove_container(client.api.create_container_from_config(again)["Id"])
    assert image.attrs["Config"]["Cmd"] == ["echo", "made"]
    assert "X=y" in image.attrs["Config"]["Env"]
    assert client.containers.run("made:1", remove=True) == b"made\n"
    client.images.remove("made:1")
    box.remove(force=True)


def images() -> None:
    image = client.images.get(IMAGE)
    assert IMAGE in image.tags
    assert image.tag("me/app", "1")
    image.reload()
    assert client.images.get("me/app:1").id == image.id
    assert [i.id for i in client.images.list(name="me/app")] == [image.id]
    assert client.images.list(filters={"dangling": True}) == []
    assert client.images.list(filters={"reference": "me/*"})
    assert image.history()
    saved = b"".join(image.save(named="me/app:1"))
    client.images.remove("me/app:1")
    assert client.images.load(saved)[0].id == image.id
    client.images.remove("me/app:1")
    assert isinstance(refusal(lambda: client.images.get("nosuch:1")), ImageNotFound)
    assert status_of(lambda: client.images.remove("nosuch:1")) == 404
    client.images.prune(filters={"dangling": True})


def registry() -> None:
    """Build, log in, push and pull; the registry lets in max with hunter2 alone."""
    if not (address := os.environ.get("REGISTRY")):
        return
    name = f"{address}/app"
    steps = io.BytesIO(b"FROM busybox\nARG WORD\nRUN echo $WORD > /word\n")
    image, _ = client.images.build(fileobj=steps, tag=f"{name}:1", buildargs={"WORD": "built"})
    failed = refusal(lambda: client.images.build(fileobj=io.BytesIO(b"FROM busybox\nRUN false")))
    assert isinstance(failed, BuildError)

    def push() -> list[dict[str, Any]]:
        return list(client.images.push(name, "1", stream=True, decode=True))

    eventually(lambda: status_of(lambda: client.login("max", "wrong", registry=address)) == 401)
    assert "errorDetail" in push()[-1]
    assert client.login("max", "hunter2", registry=address)["Status"] == "Login Succeeded"
    *lines, last = push()
    assert "Pushed" in [line.get("status") for line in lines]
    assert client.images.get_registry_data(f"{name}:1").id == last["aux"]["Digest"]
    client.images.remove(image.id)
    assert client.containers.run(f"{name}:1", "cat /word", remove=True) == b"built\n"  # pulls
    assert client.images.pull(name, "1").id == image.id
    assert status_of(lambda: client.images.pull(name, "nosuch")) == 404
    client.images.remove(image.id)
    assert [api.prune_builds()["CachesDeleted"] for _ in range(2)] == [["steps"], None]


def networks() -> None:
    subnet = IPAMPool(
        subnet="10.77.0.0/24",
        gateway="10.77.0.1",
        iprange="10.77.0.128/25",
        aux_addresses={"printer": "10.77.0.128"},
    )
    pool = IPAMConfig(pool_configs=[subnet])
    net = client.networks.create(
        "net1",
        driver="bridge",
        ipam=pool,
        labels={"a": "b"},
        check_duplicate=True,
        internal=False,
        attachable=None,
        options={"com.docker.network.driver.mtu": "1400"},
    )
    assert net.attrs["IPAM"]["Config"][0]["Subnet"] == "10.77.0.0/24"
    box = sleeper(name="n1", network="net1")
    assert box.exec_run("cat /sys/class/net/eth0/mtu")[1] == b"1400\n"
    other = sleeper(name="n2")
    net.connect(other, aliases=["two"], ipv4_address="10.77.0.9")
    assert box.exec_run("ping -c 1 -W 30 two")[0] == 0
    net.reload()
    assert {c.name for c in net.containers} == {"n1", "n2"}
    addresses = {box["IPv4Address"] for box in net.attrs["Containers"].values()}
    assert addresses == {"10.77.0.129/24", "10.77.0.9/24"}
    assert client.networks.list(names=["net1"], greedy=True)[0].id == net.id
    assert client.networks.list(filters={"label": "a=b", "driver": "bridge"})
    assert status_of(net.remove) == 403
    net.disconnect(other)
    net.disconnect(box, force=True)
    assert status_of(lambda: net.disconnect(box)) in (403, 404)
    assert status_of(lambda: client.networks.create("net1", check_duplicate=True)) == 409
    box.remove(force=True)
    other.remove(force=True)
    net.remove()
    assert status_of(lambda: client.networks.get("net1")) == 404
    assert client.networks.prune() == {"NetworksDeleted": None}


def volumes() -> None:
    volume = client.volumes.create("vol", driver="local", driver_opts={}, labels={"a": "b"})
    assert volume.attrs["Labels"] == {"a": "b"}
    assert [v.name for v in client.volumes.list(filters={"label": "a"})] == ["vol"]
    assert client.volumes.list(filters={"dangling": True})
    script = "mkdir -p /v/a/b; echo part > /v/a/b/f; ln -s /etc /v/link"
    client.containers.run(IMAGE, ["sh", "-c", script], volumes=["vol:/v"], remove=True)
    parts = {path: [Mount("/m", "vol", subpath=path)] for path in ("a/b", "link", "gone", "../x")}
    assert client.containers.run(IMAGE, "cat /m/f", mounts=parts["a/b"], remove=True) == b"part\n"
    for path in ("link", "gone", "../x"):  # no part of a volume leads out of it
        start = partial(client.containers.run, IMAGE, "true", mounts=parts[path])
        assert status_of(start) >= 400, path
        client.containers.prune()
    box = client.containers.create(IMAGE, "true", volumes=["vol:/v"])
    assert status_of(volume.remove) == 409
    box.remove()
    volume.remove(force=True)
    assert status_of(lambda: client.volumes.get("vol")) == 404
    assert client.volumes.prune()["SpaceReclaimed"] >= 0


def system() -> None:
    assert client.ping()
    assert client.version()["ApiVersion"]
    assert client.info()["OperatingSystem"]
    assert client.df()["LayersSize"] >= 0
    assert client.plugins.list() == []
    since = int(time.time()) - 1
    box = client.containers.create(IMAGE, "true", labels={"seen": "1"})
    box.remove()
    until = int(time.time()) + 1
    found = client.events(since=since, until=until, decode=True, filters={"label": "seen=1"})
    assert [event["Action"] for event in found] == ["create", "destroy"]
    assert any(event["Type"] == "container" for event in client.events(until=until, decode=True))


def swarm() -> None:
    client.swarm.init(advertise_addr="eth0", task_history_retention_limit=3)
    client.swarm.reload()
    assert client.swarm.attrs["JoinTokens"]["Worker"]
    assert client.swarm.update(rotate_worker_token=True, snapshot_interval=10000)
    (node,) = client.nodes.list(filters={"role": "manager"})
    node.update({"Availability": "active", "Role": "manager", "Labels": {"a": "b"}})
    assert client.nodes.get(node.id).attrs["Spec"]["Labels"] == {"a": "b"}
    assert api.get_unlock_key() == {"UnlockKey": ""}


def secrets() -> None:
    secret = client.secrets.create(name="s1", data=b"hidden", labels={"a": "b"})
    config = client.configs.create(name="c1", data=b"shown", labels={"a": "b"})
    assert client.secrets.list(filters={"name": "s1"})[0].id == secret.id
    assert client.configs.get(config.id).name == "c1"
    assert status_of(lambda: client.secrets.create(name="s1", data=b"x")) == 409
    service = client.services.create(
        IMAGE,
        ["sleep", "600"],
        name="files",
        secrets=[SecretReference(secret.id, "s1")],
        configs=[ConfigReference(config.id, "c1", filename="/c1")],
        stop_grace_period=10**9,
    )
    assert status_of(secret.remove) in (400, 409)
    service.remove()
    secret.remove()
    config.remove()


def services() -> None:
    net = client.networks.create("over", driver="overlay", scope="swarm", attachable=True)
    service = client.services.create(
        IMAGE,
        ["sleep"],
        args=["600"],
        name="svc",
        constraints=["node.role==manager"],
        preferences=[("spread", "node.labels.a")],
        platforms=[("x86_64", "linux")],
        maxreplicas=5,
        container_labels={"c": "d"},
        endpoint_spec=EndpointSpec(ports={18085: (80, "tcp", "ingress")}),
        env=["A=b"],
        hostname="h-{{.Task.Slot}}",
        init=True,
        labels={"a": "b"},
        log_driver="json-file",
        log_driver_options={"max-size": "1m"},
        mode=ServiceMode("replicated", 2),
        mounts=["data:/data:rw", Mount("/own", None)],
        networks=["over"],
        resources=Resources(cpu_limit=10**9, mem_limit=64 << 20, mem_reservation=1 << 20),
        restart_policy=RestartPolicy(condition="any", delay=10**9),
        stop_grace_period=10**9,
        update_config=UpdateConfig(parallelism=1, delay=0, order="stop-first"),
        rollback_config=UpdateConfig(parallelism=1),
        user="0",
        workdir="/tmp",
        tty=False,
        open_stdin=False,
        read_only=False,
        hosts={"db": "10.0.0.1"},
        stop_signal="SIGKILL",
        healthcheck=Healthcheck(test=["NONE"]),
        cap_add=["NET_RAW"],
        cap_drop=["MKNOD"],
        sysctls={"net.ipv4.ip_forward": "0"},
    )

    def own_volumes() -> list[str]:
        """Those of the mount without a name, one for each replica."""
        return [v.name for v in client.volumes.list() if "-own-" in v.name]

    def running(count: int) -> None:
        eventually(
            lambda: [task["Status"] for task in service.tasks()],
            lambda found: sum(status["State"] == "running" for status in found) == count,
        )

    running(2)
    assert client.services.list(filters={"name": "svc"}, status=True)[0].id == service.id
    assert service.tasks(filters={"desired-state": "running"})
    assert len(own_volumes()) == 2
    net.reload()
    assert sorted(box.name.rpartition(".")[0] for box in net.containers) == ["svc.1", "svc.2"]
    service.reload()
    assert service.scale(1)
    running(1)
    service.reload()
    assert service.update(labels={"x": "y"}, fetch_current_spec=True)
    service.reload()
    assert service.attrs["Spec"]["Labels"] == {"x": "y"}
    assert service.force_update()
    assert list(service.logs(stdout=True)) == []
    service.remove()
    assert status_of(lambda: client.services.get("svc")) == 404
    template = TaskTemplate(
        ContainerSpec(IMAGE, ["true"]), placement=Placement(constraints=["node.role==worker"])
    )
    made = api.create_service(template, name="low", mode="global")
    assert api.inspect_service(made["ID"], insert_defaults=True)["Spec"]["Mode"] == {"Global": {}}
    api.remove_service(made["ID"])
    eventually(lambda: status_of(net.remove), lambda left: not left)
    assert len(own_volumes()) == 2  # they stay until a user removes them
    eventually(lambda: client.volumes.prune() and own_volumes(), lambda left: not left)
    assert client.swarm.leave(force=True)


GROUPS = (
    exec_, run, create, old_arguments, lives, streams, files, images, registry, networks, volumes,
    system, swarm, secrets, services,
)  # fmt: skip


if __name__ == "__main__":
    run_groups(GROUPS, partial(remove_containers, client))
