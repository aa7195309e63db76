"""Each node is the swarm's registry: what any client pushes to one, every node runs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarmlet.images.reference import digest_of
from tests.e2e.cluster import Swarm, wait_listening
from tests.lab import Host, Lab, eventually

pytestmark = pytest.mark.level5

PLAIN = "--dest-tls-verify=false"
AUTH_FILE = "/run/swarmlet/registry-auth.json"
NOBODY = ("setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups")


async def check_that_strangers_are_refused(host: Host) -> None:
    """Neither root without the password nor a user without the socket gets anything."""
    for address in ("localhost:5000", "127.0.0.2:5000"):
        for method in ("GET", "PUT", "DELETE"):
            for login in ((), ("-u", "swarmlet:guessed")):
                url = f"{address}/v2/plant/tool/manifests/1"
                said = await host.run("curl", "-si", "-X", method, *login, url)
                assert said.stdout.startswith("HTTP/1.1 401")
    assert (await host.run(*NOBODY, "cat", AUTH_FILE, check=False)).code
    owners = await host.run("stat", "-c", "%u %g", AUTH_FILE, "/run/swarmlet/swarmlet.sock")
    assert len(set(owners.stdout.splitlines())) == 1
    wrong = ("swarmlet", "login", "-u", "swarmlet", "-p", "guessed", "localhost:5000")
    assert "401" in (await host.run(*wrong, check=False)).stderr
    # Clients try ::1 first, so a program there would get their images and the password.
    listen = "import socket; socket.create_server(('::1', 5000), family=socket.AF_INET6)"
    assert "in use" in (await host.run("python3", "-c", listen, check=False)).stderr

    before = (await host.run("cat", AUTH_FILE)).stdout
    await host.stop_daemon()
    await host.run("rm", AUTH_FILE)
    await host.start_daemon()
    await host.wait_ready()
    assert (await host.run("cat", AUTH_FILE)).stdout == before, "logins outlast a restart"
    await eventually(lambda: host.run("swarmlet", "manifest", "inspect", "localhost:5000/shop:2"))


async def curl(host: Host, method: str, path: str, body: str = "") -> tuple[int, str]:
    """Ask the registry of *host*, with its password; return status and body."""
    auths = json.loads((await host.run("cat", AUTH_FILE)).stdout)["auths"]
    login = ("-H", f"Authorization: Basic {auths['localhost:5000']['auth']}")
    data = ("-H", "Content-Type:", "--data-binary", body) if body else ()
    words = ("-X", method, "-w", "%{http_code}", *login, *data, f"localhost:5000{path}")
    said = (await host.run("curl", "-s", *words)).stdout
    return int(said[-3:]), said[:-3]


async def check_that_referrers_are_those_of_all_nodes(first: Host, second: Host) -> None:
    image, empty = digest_of(b"an image"), digest_of(b"{}", "sha512")
    pushed = []
    for host in (first, second):
        config = {"mediaType": f"signature/{host.name}", "digest": empty, "size": 2}
        subject = {"mediaType": "a/b", "digest": image, "size": 8}
        manifest = json.dumps({"schemaVersion": 2, "config": config, "subject": subject})
        pushed.append(digest := digest_of(manifest.encode(), "sha512"))
        await curl(host, "POST", f"/v2/signed/blobs/uploads/?digest={empty}", "{}")
        assert await curl(host, "PUT", f"/v2/signed/manifests/{digest}", manifest) == (201, "")

    async def listed() -> list[str]:
        _, body = await curl(first, "GET", f"/v2/signed/referrers/{image}")
        return [one["digest"] for one in json.loads(body).get("manifests", ())]

    await eventually(listed, until=lambda found: found == pushed)
    assert await curl(second, "DELETE", f"/v2/signed/manifests/{pushed[0]}") == (202, "")
    await eventually(listed, until=lambda found: found == pushed[1:])


async def check_that_an_unfinished_upload_is_shown(host: Host) -> None:
    await curl(host, "POST", "/v2/left/blobs/uploads/")
    (upload,) = json.loads((await host.api("GET", "/system/df?uploads=1")).body)["Uploads"]
    await curl(host, "PATCH", f"/v2/left/blobs/uploads/{upload['ID']}", "half a layer")
    rows = await host.run("swarmlet", "system", "df", "--format", "{{.Type}}: {{.Size}}")
    assert "Registry Uploads: 12B" in rows.stdout


async def test_what_is_pushed_to_one_node_runs_on_each() -> None:
    async with Lab(3) as lab:
        s = Swarm(lab)
        h1, h2, h3 = lab.hosts
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        # A node alone is a registry, too, and what it was given there stays known.
        await s.load_busybox()
        await h1.run("docker", "tag", "busybox", "localhost:5000/early:1")
        await h1.run("docker", "push", "localhost:5000/early:1")
        await h1.run("swarmlet", "init")
        await s.join(h2, "worker")
        await s.join(h3, "worker")

        # Docker's client on a manager, skopeo on a worker.
        await h1.run("docker", "tag", "busybox", "localhost:5000/shop:2")
        pushed = await h1.run("docker", "push", "localhost:5000/shop:2")
        assert "2: digest: sha256:" in pushed.stdout
        archive = str(Path(lab.folder) / "busybox.oci")
        await h1.run("swarmlet", "image", "save", "-o", archive, "busybox")
        source, target = f"docker-archive:{archive}", "docker://localhost:5000/plant/tool:1"
        await h2.run("skopeo", "copy", "--authfile", AUTH_FILE, PLAIN, source, target)
        await check_that_strangers_are_refused(h2)
        for host in lab.hosts:  # skopeo and docker find the login from now on
            await host.run("swarmlet", "login", "localhost:5000")

        for host in (h1, h2, h3):
            for name in ("shop:2", "plant/tool:1"):
                done = await host.run(
                    "swarmlet", "run", "--rm", f"localhost:5000/{name}", "echo", host.name
                )
                assert done.stdout == f"{host.name}\n"

        # Images of one machine each become one for all.
        both, env = "localhost:5000/both:1", ("env", f"DOCKER_CONFIG={lab.folder}/docker")
        await h2.run(*env, "swarmlet", "login", "localhost:5000")  # h1 has another password
        create = (*env, "swarmlet", "manifest", "create", both)
        await h1.run(*create, "localhost:5000/shop:2", "localhost:5000/plant/tool:1")
        system = ("--os-version", "6.1", "--os-features", "a,b")
        arm = ("--arch", "arm64", *system, both, "localhost:5000/plant/tool:1")
        await h1.run(*env, "swarmlet", "manifest", "annotate", *arm)
        kept = json.loads((await h1.run(*env, "swarmlet", "manifest", "inspect", both)).stdout)
        await h1.run(*env, "swarmlet", "manifest", "push", "--purge", both)
        for client in (("swarmlet",), ("docker",)):
            words = ("manifest", "inspect", "--insecure", both)
            pushed = json.loads((await h2.run(*env, *client, *words)).stdout)
            assert pushed["mediaType"] == kept["mediaType"]
            first, second = (one["platform"] for one in pushed["manifests"])
            assert (first["architecture"], second["architecture"]) == ("arm64", "amd64")
            assert (first["os.version"], first["os.features"]) == ("6.1", ["a", "b"])

        # A container that publishes the registry's port gets it, for as long as it runs.
        page = "mkdir /w; echo mine > /w/index.html; exec httpd -f -h /w"
        run = ("swarmlet", "run", "-d", "--name", "flask", "-p", "5000:80", "busybox")
        await h1.run(*run, "sh", "-c", page)
        port = ("curl", "-s", "-m", "5", "localhost:5000")
        await eventually(lambda: h1.run(*port, check=False), until=lambda r: r.stdout == "mine\n")
        await h1.run("swarmlet", "rm", "-f", "flask")
        tag_list = ("skopeo", "list-tags", "--tls-verify=false", "docker://localhost:5000/shop")
        await eventually(lambda: h1.run(*tag_list))

        # What another program on h3 asks for comes through h3, from the node that has it.
        await h3.run("skopeo", "inspect", "--tls-verify=false", "docker://localhost:5000/early:1")
        copied = f"dir:{lab.folder}/copied"
        await h3.run(
            "skopeo", "copy", "--src-tls-verify=false", "docker://localhost:5000/shop:2", copied
        )
        tags = await h3.run(
            "skopeo", "list-tags", "--tls-verify=false", "docker://localhost:5000/shop"
        )
        assert json.loads(tags.stdout)["Tags"] == ["2"]

        # A worker cannot change what a manager's tag means: services run that.
        refused = await h2.run(
            "skopeo", "copy", PLAIN, source, "docker://localhost:5000/shop:2", check=False
        )
        assert "pushed on a manager" in refused.stderr

        await h1.run(
            "swarmlet", "service", "create", "--name", "tool", "--mode", "global",
            "localhost:5000/plant/tool:1", "sleep", "1000",
        )  # fmt: skip
        assert len(await s.running("tool")) == 3

        await h1.run("skopeo", "delete", "--tls-verify=false", "docker://localhost:5000/shop:2")

        async def is_gone() -> bool:
            answer = await h2.run(
                "skopeo",
                "inspect",
                "--tls-verify=false",
                "docker://localhost:5000/shop:2",
                check=False,
            )
            return answer.code != 0

        await eventually(is_gone)
        await check_that_referrers_are_those_of_all_nodes(h2, h3)
        await check_that_an_unfinished_upload_is_shown(h3)

        # What no service needs outlives the node that it was pushed to, too.
        spare = "localhost:5000/spare:1"
        dockerfile = "FROM localhost:5000/early:1\nRUN echo kept > /word\n"
        await h2.run("swarmlet", "build", "--push", "-t", spare, "-", stdin=dockerfile)
        tables = [str(host.state_dir / "images/registry.json") for host in (h1, h3)]
        await eventually(lambda: h1.run("grep", "-qs", '"spare"', *tables))
        await h2.kill()
        said = await eventually(lambda: h1.run("swarmlet", "run", "--rm", spare, "cat", "/word"))
        assert said.stdout == "kept\n"


async def test_daemon_does_without_a_port_that_another_program_has() -> None:
    async with Lab(1) as lab:
        (host,) = lab.hosts
        await host.popen("python3", "-m", "http.server", "--bind", "127.0.0.1", "5000")
        await wait_listening(host, 5000)
        await host.start_daemon()
        await host.wait_ready()
        told = await eventually(  # the API answers before that port is tried
            lambda: host.run("swarmlet", "info"),
            until=lambda done: "localhost:5000 is not served" in done.stdout,
        )
        assert "registry-port" in told.stdout
        await host.reboot()
        await host.start_daemon()
        await host.wait_ready()
        await eventually(
            lambda: host.run("swarmlet", "info"),
            until=lambda done: "had the port before this boot" in done.stdout,
        )
        assert not (await host.run("ss", "-Hltn", "sport = :5000")).stdout
