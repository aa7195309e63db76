"""Paths, names and options as people and their tools write them, and as Docker takes them."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from swarmlet.images.credentials import decode_credentials_untrusted
from tests.engine.box import box
from tests.images.making import tar_of
from tests.lab import eventually

pytestmark = pytest.mark.level5


async def test_paths_may_climb_and_options_without_effect_are_taken() -> None:
    async with box() as b:
        folder = Path(b.host.folder)
        (folder / "deploy").mkdir()
        (folder / "size").write_text("MemTotal: 1 kB\n")
        options = ["-w", "/var/../tmp", "--security-opt", "label=level:s0:c100,c200"]
        options += ["--mount", f"type=bind,src={folder}/deploy/../size,dst=/a/../size"]
        options += ["-v", f"{folder}/size:/proc/meminfo:ro", "--log-opt", "max-file=365"]
        await b.docker("run", "-d", "--name", "web", *options, "busybox", "sleep", "1000")
        assert {one["Source"] for one in (await b.inspect("web"))["Mounts"]} == {f"{folder}/size"}
        said = await b.out("exec", "web", "sh", "-c", "pwd; cat /size /proc/meminfo")
        assert said.splitlines() == ["/tmp", "MemTotal: 1 kB", "MemTotal: 1 kB"]
        assert await b.out("exec", "-w", "/tmp/../etc", "web", "pwd") == "/etc"
        hosts = await b.out("inspect", "-f", "{{.HostsPath}}", "web")
        await b.host.run("sh", "-c", f"echo 192.0.2.7 added >> {hosts}")
        assert "192.0.2.7 added" in await b.out("exec", "web", "cat", "/etc/hosts")
        nowhere = await b.docker("run", "--rm", "-w", "/proc/a/b", "busybox", "true", check=False)
        assert "No such file or directory" in nowhere.stderr
        over = ("-v", f"{folder}/size:/proc/sys/kernel/hostname")
        refused = await b.docker("run", "--rm", *over, "busybox", "true", check=False)
        assert "belongs to the runtime" in refused.stderr

        # The paths that `inspect` names are true, also once it has stopped.
        await b.docker("exec", "web", "touch", "/written")
        await b.docker("kill", "web")
        shown = await b.inspect("web")
        data = shown["GraphDriver"]["Data"]
        paths = f"{data['UpperDir']}/written", f"{data['LowerDir']}/bin/busybox", data["WorkDir"]
        await b.host.run("ls", "-d", shown["HostsPath"], shown["ResolvConfPath"], *paths)
        assert (await b.inspect("busybox"))["GraphDriver"]["Data"] == {"UpperDir": data["LowerDir"]}


async def test_inspect_repeats_what_clients_compare_with_their_request() -> None:
    host = {
        "SecurityOpt": ["label:disable", "no-new-privileges:true", "apparmor=docker-default"],
        "Tmpfs": {"/t/": "size=1m"},
        "Mounts": [{"Type": "volume", "Source": "data", "Target": "/v/", "Consistency": "cached"}],
        "Sysctls": {"net/core/somaxconn": "9"},
        "Isolation": "default",
        "VolumeDriver": "local",
        "ContainerIDFile": "/tmp/id",
    }
    script = "cat /proc/sys/net/core/somaxconn; grep NoNewPrivs /proc/self/status"
    async with box() as b:
        body = {"Image": "busybox", "Cmd": ["sh", "-c", script], "HostConfig": host}
        await b.host.api("POST", "/containers/create?name=web", json.dumps(body).encode())
        await b.restart_daemon()
        shown = (await b.inspect("web"))["HostConfig"]
        assert {name: shown[name] for name in host} == host
        assert (await b.out("start", "-a", "web")).split() == ["9", "NoNewPrivs:", "1"]

        # Tools make a container again from what they are shown, and an image too.
        body = {"Image": "busybox", "Cmd": ["true"], "Env": ["BARE"], "Volumes": {"/d/": {}}}
        body |= {"HostConfig": {"Privileged": True}}
        await b.host.api("POST", "/containers/create?name=free", json.dumps(body).encode())
        shown = await b.inspect("free")
        body |= {"HostConfig": shown["HostConfig"] | {"Privileged": False}}
        await b.host.api("POST", "/containers/create?name=tame", json.dumps(body).encode())
        tame = (await b.inspect("tame"))["HostConfig"]
        assert "/proc/kcore" in tame["MaskedPaths"]
        assert "/proc/sys" in tame["ReadonlyPaths"]
        commit = "/commit?container=free&repo=saved"
        await b.host.api("POST", commit, json.dumps(shown["Config"]).encode())
        saved = (await b.inspect("saved"))["Config"]
        assert (saved["Volumes"], "BARE" in (saved["Env"] or ())) == ({"/d": {}}, False)


async def test_what_is_empty_is_null_or_a_list_as_its_client_sent_it() -> None:
    names = "Dns", "Devices", "BlkioDeviceReadBps", "PortBindings", "CapAdd", "Binds"
    async with box() as b:

        async def shown(container: str) -> list[object]:
            host = (await b.inspect(container))["HostConfig"]
            return [host[name] for name in names]

        body = {"Image": "busybox", "Cmd": ["true"], "HostConfig": {"capadd": [], "Devices": []}}
        await b.host.api("POST", "/containers/create?name=library", json.dumps(body).encode())
        assert await shown("library") == [None, [], None, None, [], None]
        await b.swarmlet("create", "--name", "own", "busybox", "true")
        assert await shown("own") == [[], [], [], {}, None, None]
        await b.docker("network", "create", "--config-only", "settings")
        for network in ("host", "none", "settings"):
            assert (await b.inspect(network))["IPAM"]["Config"] is None
        alone = await b.out("run", "-d", "--network", "none", "busybox", "sleep", "1000")
        endpoint = (await b.inspect(alone))["NetworkSettings"]["Networks"]["none"]["EndpointID"]
        assert endpoint == (await b.inspect("none"))["Containers"][alone]["EndpointID"]
        await b.host.api("POST", "/images/create?fromSrc=-&repo=bare", tar_of(("a", b"")))
        assert (await b.inspect("bare"))["Config"]["Env"] is None


async def test_queries_are_taken_as_libraries_of_other_languages_write_them() -> None:
    async with box() as b:
        await b.docker("run", "-dt", "--name", "web", "busybox", "sh", "-c", "echo one; top -b")
        for method, target in (
            ("GET", "/containers/json?filters=null"),
            ("GET", "/networks/?filters=%7B%22label%22:null%7D"),
            ("POST", "/containers/web/resize?h=0&w=0"),
            ("POST", "/images/busybox/tag?repo=localhost:5000/app:old&tag=new"),
            ("POST", "/images/localhost:5000/app:new/push?tag=new"),
            ("POST", "/images/create?fromImage=localhost:5000/app:new&tag=new"),
            ("POST", "/commit?container=web&repo=saved:old&tag=new"),
            ("POST", "/commit?container=web&tag=latest"),
        ):
            answer = await b.host.api(method, target)
            assert (answer.status < 300, b"errorDetail" in answer.body) == (True, False), target
        empty = {
            "Image": "busybox",
            "Cmd": ["ip", "route"],
            "HostConfig": {"Dns": [""], "DnsSearch": [""], "DnsOptions": [""]},
            "NetworkingConfig": {"EndpointsConfig": {"": {}}},
        }
        await b.host.api("POST", "/containers/create?name=empty", json.dumps(empty).encode())
        assert "default via" in await b.out("start", "-a", "empty")
        build = "/build?squash=False&extrahosts=&cachefrom=%5B%22%22%5D"
        built = await b.host.api("POST", build, tar_of(("Dockerfile", b"FROM busybox\n")))
        assert b"Successfully built" in built.body
        names = await b.out("images", "-f", "reference=*:new", "--format", "{{.Repository}}")
        assert "saved" in names.split()
        await b.docker("image", "inspect", "localhost:5000/app:new")
        logs = "/containers/web/logs?stdout=1&"
        whole = partial(b.host.api, "GET", f"{logs}since=-1")
        await eventually(whole, until=lambda answer: answer.body.startswith(b"one"))
        in_milliseconds = await b.host.api("GET", f"{logs}since=1700000000000")
        assert (in_milliseconds.status, in_milliseconds.body) == (200, b"")


@pytest.mark.parametrize("header", ["null", "bnVsbA==", "{}", "e30="])
def test_clients_have_several_words_for_no_login(header: str) -> None:
    assert decode_credentials_untrusted(header) is None


async def test_mounts_below_a_read_only_bind_stay_writable_if_asked() -> None:
    async with box() as b:
        tree = Path(b.host.folder) / "tree"
        (tree / "below").mkdir(parents=True)
        await b.host.run("mount", "-t", "tmpfs", "tmpfs", str(tree / "below"))
        write = "for d in /t /t/below; do touch $d/a 2>/dev/null && echo $d; done; true"
        for users in ("--userns=host", "--userns=private"):
            for more, written in (("", ""), (",bind-recursive=writable", "/t/below\n")):
                mount = ("--mount", f"type=bind,src={tree},dst=/t,readonly{more}")
                run = ("swarmlet", "run", "--rm", users, *mount, "busybox", "sh", "-c", write)
                assert (await b.host.run(*run)).stdout == written, (users, more)


async def test_a_link_is_removed_by_the_name_that_it_gave() -> None:
    async with box() as b:
        await b.docker("run", "-d", "--name", "redis", "busybox", "sleep", "999")
        ask = ("busybox", "grep", "-c", "cache", "/etc/hosts")
        assert await b.out("run", "--name", "web", "--link", "redis:cache", *ask) == "1"
        assert await b.out("inspect", "-f", "{{.Name}}", "web/cache") == "/redis"
        assert "No such container: web/other" in await b.refused("rm", "--link", "/web/other")
        await b.host.run("swarmlet", "rm", "--link", "/web/cache")
        assert (await b.docker("start", "-a", "web", check=False)).stdout == "0\n"
        assert await b.out("ps", "--format", "{{.Names}}") == "redis"
        assert await b.out("stop", "-t", "0", "/redis") == "/redis"  # as `inspect` names it


async def test_a_link_follows_a_container_that_starts_again_with_another_address() -> None:
    async with box("docker") as b:
        sleep = ("busybox", "sleep", "999")
        await b.docker("run", "-d", "--name", "redis", *sleep)
        await b.docker("run", "-d", "--name", "web", "--link", "redis:cache", *sleep)
        address = ("inspect", "-f", "{{.NetworkSettings.Networks.bridge.IPAddress}}", "redis")
        before = await b.out(*address)
        await b.docker("stop", "-t", "0", "redis")
        await b.docker("run", "-d", *sleep)  # which gets its address
        await b.docker("network", "create", "yard")
        await b.docker("network", "connect", "yard", "redis")
        await b.docker("start", "redis")
        line = await b.out("exec", "web", "grep", "cache", "/etc/hosts")
        assert line.split()[0] == await b.out(*address) != before
        before = line.split()[0]
        await b.docker("stop", "-t", "0", "redis")
        await b.docker("run", "-d", *sleep)
        await b.docker("rename", "redis", "valkey")
        await b.docker("start", "valkey")
        line = await b.out("exec", "web", "grep", "cache", "/etc/hosts")
        address = (*address[:-1], "valkey")
        assert line.split()[0] == await b.out(*address) != before


async def test_networks_may_be_made_after_their_containers() -> None:
    async with box() as b:
        for mode, missing in (("yard", "yard not found"), ("container:web", "container: web")):
            refused = await b.swarmlet("create", "--network", mode, "busybox", "top", check=False)
            assert missing in refused.stderr
        assert await b.names("-a") == []
        asked = "--network", "name=yard,alias=www,ip=10.99.0.9", "--expose", "0", "-P"
        await b.docker("create", "--name", "web", *asked, "busybox", "sleep", "999")
        beside = "--name", "beside", "--network", "container:later"
        await b.docker("create", *beside, "busybox", "ping", "-c1", "www")
        assert "network yard not found" in await b.refused("start", "web")
        assert "No such container: later" in await b.refused("start", "beside")
        assert (await b.inspect("web"))["NetworkSettings"]["Networks"]["yard"]["NetworkID"] == ""
        await b.docker("network", "create", "--subnet", "10.98.0.0/24", "yard")
        assert "10.99.0.9' is not in the subnet" in await b.refused("start", "web")
        await b.docker("network", "rm", "yard")
        await b.docker("network", "create", "--subnet", "10.99.0.0/24", "yard")
        assert (await b.host.api("GET", "/networks/yard?scope=swarm")).status == 404
        await b.docker("start", "web")
        await b.docker("rename", "web", "later")
        assert "from 10.99.0.9" in await b.out("start", "-a", "beside")
        await b.docker("rename", "later", "web")  # it has the id by now
        await b.docker("start", "-a", "beside")

        for name, other in (("hen", "egg"), ("egg", "hen"), ("self", "self")):
            await b.docker(
                "create", "--name", name, f"--network=container:{other}", "busybox", "top"
            )
        for name in ("hen", "self"):
            assert "cannot join own network" in await b.refused("start", name)

        alone = "--name", "alone", "--network", "none", "--expose", "80"
        await b.docker("run", "-d", *alone, "busybox", "sleep", "999")
        assert (await b.inspect("alone"))["NetworkSettings"]["Ports"] == {}


async def test_a_network_of_one_host_may_have_any_name_and_one_address() -> None:
    async with box() as b:
        for number, name in enumerate(("branch_" + "x" * 80 + "_default", "_my net+1/a")):
            id_ = await b.out("network", "create", name)
            web = f"web{number}"
            await b.docker("run", "-d", "--name", web, "--network", name, "busybox", "sleep", "999")
            ping = f"ping -c1 {web} && ping -c1 {web}.{id_[:12]}"
            await b.docker("run", "--rm", "--network", name, "busybox", "sh", "-c", ping)
            await b.docker("network", "disconnect", name, web)
            await b.swarmlet("network", "connect", name, web)
            await b.docker("rm", "-f", web)
            await b.docker("network", "rm", name)
        for name in ("a/../b", "/a", "a/", "ns:/a", "container:a"):
            assert "is not a valid name" in await b.refused("network", "create", name)
        await b.docker("network", "create", "--subnet", "192.168.77.0/31", "tiny")
        await b.docker("run", "-d", "--name", "one", "--network", "tiny", "busybox", "sleep", "999")
        assert "192.168.77.1/31 scope" in await b.out("exec", "one", "ip", "address")  # no `brd`
        await b.docker("exec", "one", "ping", "-c1", "192.168.77.0")
        second = await b.docker("run", "--rm", "--network", "tiny", "busybox", "true", check=False)
        assert "no free address" in second.stderr


async def test_added_groups_are_for_every_user_and_a_tmpfs_is_not_lent() -> None:
    async with box() as b:
        options = ("--group-add", "9", "--tmpfs", "/t", "-v", "/v")
        await b.docker("run", "-d", "--name", "one", *options, "busybox", "sleep", "1000")
        assert await b.out("exec", "-u", "5:6", "one", "id", "-G") == "6 9"
        assert await b.out("exec", "-e", "HOME=", "one", "sh", "-c", "echo $HOME") == "/root"
        seen = await b.out("run", "--rm", "--volumes-from", "one", "busybox", "ls", "/")
        assert {"t", "v"} & set(seen.split()) == {"v"}


async def test_thousands_of_added_groups_are_all_there() -> None:
    groups = [str(number) for number in range(1, 2001)]
    async with box() as b:
        options = (f"--group-add={group}" for group in groups)
        seen = await b.out("run", "--rm", *options, "busybox", "grep", "Groups", "/proc/1/status")
        assert seen.split()[2:] == groups


async def test_what_a_container_has_outlives_a_rename_and_a_restart() -> None:
    async with box() as b:
        check = ["--health-cmd", "echo checked", "--health-interval", "1h"]
        check += ("--health-start-period", "1h", "--health-start-interval", "1s")
        small = ("--log-opt", "max-size=1k")
        await b.docker("run", "-d", "--name", "db", *check, *small, "busybox", "sleep", "1000")
        await b.docker("create", "--name", "app", "--link", "db:store", "busybox", "env")
        status = partial(b.out, "inspect", "-f", "{{.State.Health.Status}}", "db")
        await eventually(status, until=lambda said: said == "healthy")
        (first,) = (await b.inspect("db"))["State"]["Health"]["Log"]
        await b.docker("rename", "db", "db2")
        await b.docker("restart", "-t", "0", "db2")
        assert (await b.inspect("db2"))["State"]["Health"]["Log"][0] == first
        assert "STORE_NAME=/app/store" in await b.out("start", "-a", "app")
        assert (await b.inspect("app"))["HostConfig"]["Links"] == ["/db2:/app/store"]


async def test_fields_that_old_clients_always_send_are_taken() -> None:
    async with box() as b:
        settings = {"LxcConf": [{"Key": "lxc.utsname", "Value": "other"}], "Memory": 0}
        body = {"Image": "busybox", "Hostname": "own", "Cmd": ["hostname"], "HostConfig": settings}
        post = ["curl", "--fail-with-body", "--json", json.dumps(body)]
        post += ["--unix-socket", str(b.host.run_dir / "swarmlet.sock")]
        await b.host.run(*post, "http://d/containers/create?name=old")
        assert await b.out("start", "--attach", "old") == "own"


async def test_fields_that_few_clients_send_are_given_back() -> None:
    async with box() as b:
        body = {"Image": "busybox", "Cmd": ["true"], "NetworkDisabled": True}
        await b.host.api("POST", "/containers/create?name=shut", json.dumps(body).encode())
        shown = await b.inspect("shut")
        assert shown["Config"]["NetworkDisabled"] is True
        assert "NetworkDisabled" not in shown["HostConfig"]
        given = {"OnBuild": ["RUN true"], "Shell": ["/bin/ash", "-c"]}
        await b.host.api("POST", "/commit?container=shut&repo=saved", json.dumps(given).encode())
        saved = (await b.inspect("saved"))["Config"]
        assert {name: saved[name] for name in given} == given


async def test_an_old_client_is_answered_as_its_version_of_the_api_has_it() -> None:
    async with box() as b:

        async def ask(method: str, path: str, body: object = None) -> Any:
            sent = b"" if body is None else json.dumps(body).encode()
            return json.loads((await b.host.api(method, path, sent)).body)

        await b.docker("run", "-d", "--name", "web", "busybox", "sleep", "1000")
        await b.docker("commit", "web")
        for version, names in ("42", ["<none>:<none>"]), ("43", []):
            (row,) = await ask("GET", f'/v1.{version}/images/json?filters={{"dangling":["true"]}}')
            assert row["RepoTags"] == names
        for version, names in ("27", ["web"]), ("28", []):
            (row,) = await ask("GET", f'/v1.{version}/networks?filters={{"name":["bridge"]}}')
            assert [one["Name"] for one in row["Containers"].values()] == names
        limits = {"KernelMemory": 50 << 20, "CpuShares": 512}
        (warning,) = (await ask("POST", "/v1.41/containers/web/update", limits))["Warnings"]
        assert warning.startswith("KernelMemory discarded")
        assert (await b.inspect("web"))["HostConfig"]["CpuShares"] == 512
