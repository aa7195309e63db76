"""Revisions and followed stacks on real swarms."""

import json
import random
import shutil
import sys
from pathlib import Path

import pytest
import trio

from tests.addons.gitops import gitserver
from tests.clients import test_ssh
from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: No registry is asked for it.
IMAGE = "localhost/shop:1"
SERVE = "cat /run/secrets/* /page > /tmp/index.html; exec httpd -f -p 80 -h /tmp"


def compose(page, *, image=IMAGE, command=SERVE, monitor="1s", **others):
    deploy = {"update_config": {"monitor": monitor}, "restart_policy": {"delay": "100ms"}}
    usual = {"image": image, "stop_grace_period": "100ms", "deploy": deploy}
    web = {"command": ["sh", "-c", command], "ports": ["8080:80"]}
    web |= {"secrets": ["password"], "configs": ["page"]}
    return json.dumps(
        {
            "services": {name: usual | one for name, one in {"web": web, **others}.items()},
            "secrets": {"password": {"environment": "PASSWORD"}},
            "configs": {"page": {"content": page}},
        }
    )


async def stack(host, *words, **options):
    return await host.run("swarmlet", "stack", *words, **options)


async def history(host):
    said = await stack(host, "history", "--format", "{{.State}}: {{.Action}}", "shop")
    return said.stdout.splitlines()


async def status(host):
    return (await host.run("swarmlet", "status", check=False)).stdout


def has_process(host):
    commands = (Path(f"/proc/{one.pid}/cmdline") for one in host.processes())
    return any(b"addons.gitops" in path.read_bytes() for path in commands if path.exists())


async def test_a_stack_returns_to_its_revisions(tmp_path):
    file = tmp_path / "compose.yaml"
    words = "deploy", "-c", str(file), "--prune", "--resolve-image=never"
    async with swarm(workers=0) as s:
        h1 = s.first
        await h1.run("swarmlet", "tag", "busybox", IMAGE)

        async def deploy(text, password, *flags, **options):
            file.write_text(text)
            return await stack(h1, *words, *flags, "shop", env={"PASSWORD": password}, **options)

        await deploy(compose("one"), "a-")
        await deploy(compose("one"), "a-")
        await deploy(compose("two", extra={"command": "sleep 999"}), "b-")
        assert await history(h1) == ["deployed: deploy"] * 2
        listed = await h1.run("swarmlet", "secret", "ls", "--format", "{{.Name}}")
        assert listed.stdout.split() == ["shop_password.2"]

        assert "back at revision 1" in (await stack(h1, "rollback", "shop")).stdout
        await s.ask_until(h1, {"a-one"})
        file.write_text(compose("one"))
        await stack(h1, "diff", *words[1:], "shop", env={"PASSWORD": "a-"})

        said = await deploy(compose("three", command="exit 3"), "c-", "--atomic", check=False)
        assert said.code == 1
        assert "is back at revision 3" in said.stderr
        assert (await history(h1))[-2:] == ["failed: deploy", "deployed: rollback to 3"]
        await s.ask_until(h1, {"a-one"})
        await eventually(lambda: not has_process(h1))

        # The power fails while the command waits.
        file.write_text(compose("four", monitor="1h"))
        await h1.popen("swarmlet", "stack", *words, "shop", env={"PASSWORD": "d-"})
        await s.ask_until(h1, {"d-four"})
        assert (await history(h1))[-1] == "deploying: deploy"
        await h1.kill()
        await h1.boot()
        await h1.start_daemon()
        await eventually(lambda: status(h1), until=lambda said: "is being deployed" in said)
        await stack(h1, "rollback", "--to", "2", "shop")  # it does not wait for that hour
        assert "deploying" not in "".join(await history(h1))
        await s.ask_until(h1, {"b-two"})
        assert "stack shop" not in await status(h1)

        await stack(h1, "rm", "shop")
        assert "has no revisions" in (await stack(h1, "history", "shop", check=False)).stderr


@pytest.mark.costly
async def test_a_stack_follows_its_repository_through_a_change_of_leader(tmp_path, nursery):
    repository = gitserver.Repository(tmp_path / "shop")
    (tmp_path / "env").write_text("PASSWORD=hunter2-\n")
    async with swarm(managers=3, workers=0) as s:
        h1, h2, h3 = s.hosts
        await h1.run("swarmlet", "tag", "busybox", IMAGE)
        server = [*s.lab.network.enter(), sys.executable, gitserver.__file__]
        await nursery.start(trio.run_process, [*server, s.lab.client_address, "8099", tmp_path])

        async def follows(host, condition):
            async def look():
                said = await stack(host, "following", "--format=json", "shop")
                return json.loads(said.stdout)["Follow"]

            return await eventually(look, until=condition, within=120)

        async def index():
            return json.loads((await h1.api("GET", "/swarmlet/raft")).body)["CommitIndex"]

        first = repository.commit({"site/compose.yaml": compose("one")})
        url = f"http://{s.lab.client_address}:8099/shop"
        flags = "--insecure", "--path=site", "--every=1s", "--correct-drift", "--token-file=-"
        words = "follow", "shop", "--git", url, f"--env-file={tmp_path / 'env'}", *flags
        said = await stack(h2, *words, stdin="wrong\n", check=False)
        assert "refuses this one" in said.stderr
        assert first[:12] in (await stack(h2, *words, stdin=f"{gitserver.TOKEN}\r\n")).stdout
        await s.ask_until(h1, {"hunter2-one"})
        assert f"is at {first[:12]}" in await status(h3)
        for host in s.hosts:  # although only one runs the task
            assert "image layer unpacked" in host.log.read_text()

        async def writes_nothing_in_three_rounds():
            before = await index()
            for _ in range(3):
                checked = (await follows(h1, bool))["CheckedAt"]
                await follows(h1, lambda follow, checked=checked: follow["CheckedAt"] != checked)
            return await index() == before

        await eventually(writes_nothing_in_three_rounds, within=60)

        bad = repository.commit({"site/compose.yaml": compose("two", command="exit 3")})
        await follows(h2, lambda follow: follow["Rejected"] == [bad])
        await eventually(lambda: history(h2), until=lambda rows: "deployed: rollback to 1" in rows)
        assert f"{bad[:12]} has failed" in await status(h2)

        await h2.run("swarmlet", "service", "scale", "--detach", "shop_web=0")
        await eventually(lambda: history(h2), until=lambda rows: "deployed: rollback to 3" in rows)
        await s.ask_until(h1, {"hunter2-one"})
        assert (await history(h2)).count(f"failed: deploy {bad[:12]}") == 1

        third = repository.commit({"site/compose.yaml": compose("three", monitor="6s")})
        await eventually(lambda: history(h2), until=lambda rows: rows[-1].startswith("deploying"))
        await h1.kill()
        await follows(h2, lambda follow: follow["Applied"] == third and not follow["Error"])
        assert [row for row in await history(h2) if third[:12] in row] == [
            f"deployed: deploy {third[:12]}"
        ]
        await s.ask_until(h2, {"hunter2-three"})

        shown = [host.log.read_text() for host in s.hosts]
        shown.append((await stack(h2, "following", "--format=json")).stdout)
        shown.append((await h2.run("swarmlet", "system", "history", "--no-trunc")).stdout)
        assert not any(word in "".join(shown) for word in ("s3cret", "hunter2", gitserver.LOGIN))
        assert has_process(h2) != has_process(h3)
        await stack(h2, "unfollow", "shop")
        await eventually(lambda: not has_process(h2) and not has_process(h3))


@pytest.mark.costly
async def test_a_bundle_carries_only_what_has_changed(tmp_path):
    (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY layer /layer\n")
    file, image = tmp_path / "compose.yaml", IMAGE.replace("shop", "built")
    first, update, other = (str(tmp_path / f"{name}.tar") for name in ("first", "update", "other"))
    async with swarm(workers=1) as s:
        office, site = s.hosts
        await site.run("swarmlet", "leave")
        await site.run("swarmlet", "init")
        await office.run("swarmlet", "tag", "busybox", IMAGE)

        async def bundle(host, *words, **options):
            return await host.run("swarmlet", "image", "bundle", *words, **options)

        async def release(page):
            (tmp_path / "layer").write_bytes(random.Random(page).randbytes(200_000))
            await office.run("swarmlet", "build", "--quiet", "--tag", image, str(tmp_path))
            file.write_text(compose(page, image=image))
            await stack(
                office, "deploy", "-dc", str(file), "shop", env={"PASSWORD": f"hunter2{page}"}
            )

        await release("one")
        await bundle(office, "create", "--stack=shop", "-o", first)
        await release("two")
        await bundle(office, "create", "--stack=shop", "--since", first, "-o", update)
        await bundle(office, "create", "--stack=shop", "--since=1", "-o", other)
        data = await trio.Path(update).read_bytes()
        assert data == await trio.Path(other).read_bytes()
        assert 200_000 < len(data) < 240_000
        assert not any(secret in data for secret in (b"hunter2", b"aHVudGVyM"))

        said = await bundle(site, "load", "--deploy", update, check=False)
        assert "only what has changed since revision 1" in said.stderr
        said = await bundle(site, "load", "--deploy", first, check=False)
        assert "swarmlet secret create shop_password`" in said.stderr
        assert (await site.run("swarmlet", "images", "--all", "--quiet")).stdout == ""

        await site.run("swarmlet", "secret", "create", "shop_password", "-", stdin="own-")
        await bundle(site, "load", "--deploy", first)
        await s.ask_until(site, {"own-one"})
        await bundle(site, "load", "--deploy", update)
        await s.ask_until(site, {"own-two"})
        assert await history(site) == [f"deployed: deploy bundle of revision {n}" for n in (1, 2)]


@pytest.mark.costly
@pytest.mark.skipif(not test_ssh.OPENSSH.exists(), reason="scripts/test unpacks it")
async def test_a_repository_is_followed_by_ssh(tmp_path):
    repository, far = gitserver.Repository(tmp_path / "shop"), test_ssh.FAR
    commit = repository.commit({"compose.yaml": compose("one"), ".env": "PASSWORD=a-"})
    async with swarm(workers=0) as s:
        h1 = s.first
        await h1.run("swarmlet", "tag", "busybox", IMAGE)
        await test_ssh.furnish(h1)
        await h1.run("ln", "-s", shutil.which("git-upload-pack"), f"{far}/root")
        await test_ssh.serve(h1)
        # As an editor of Windows saves it.
        key = h1.outside(f"{far}/user").read_text().strip().replace("\n", "\r\n")
        await trio.Path(tmp_path / "key").write_text(key, newline="")

        async def follow(server_key):
            known = f"{h1.address} {h1.outside(f'{far}/{server_key}.pub').read_text()}"
            words = f"--git=root@{h1.address}:{repository.folder}", f"--ssh-key={tmp_path / 'key'}"
            return await stack(
                h1, "follow", "shop", *words, "--known-hosts=-", stdin=known, check=False
            )

        assert "not the one of --known-hosts" in (await follow("user")).stderr
        said = await follow("host")
        assert commit[:12] in said.stdout, said
        await s.ask_until(h1, {"a-one"})
