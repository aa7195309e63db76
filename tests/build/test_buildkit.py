"""BuildKit's API, as buildx uses it: a session in which the client serves, and calls beside it."""

from __future__ import annotations

import io
import json
import shutil
import tarfile
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from trio.testing import memory_stream_pair

from swarmlet.build.buildkit.control import BRIDGE, BUILD_ID, CONTROL
from swarmlet.build.buildkit.filesync import (
    DATA,
    DIFF_COPY,
    FIN,
    IS_FOLDER,
    REQUEST,
    STAT,
    read_files,
)
from swarmlet.build.buildkit.frontend import read_options
from swarmlet.build.buildkit.protocol import control, gateway, session
from swarmlet.build.buildkit.sessions import CHECK_AGENT, FORWARD_AGENT, SECRET, UPLOAD
from swarmlet.grpc.connection import Call, Code, Connection, Status
from swarmlet.images.manifest import Platform
from tests.build.yard import Yard, archive
from tests.engine.box import box
from tests.lab import eventually

#: Where scripts/test puts buildx and Compose.
PLUGINS = Path(__file__).parents[2] / "build" / "plugins"
needs_buildx = pytest.mark.skipif(
    not (PLUGINS / "docker-buildx").exists(), reason="no buildx: see scripts/test"
)
#: What the client sends when it is asked for a few files by their names.
FOLLOWED = ("Dockerfile", "Web")


class Client:
    """What buildx does, with folders that are in memory."""

    def __init__(self, yard: Yard, folders: Mapping[str, Mapping[str, bytes]]) -> None:
        self.kit = yard.builder.kit
        self.folders = folders
        self.name = ""  # of its folder, for the daemon to keep the files
        self.sent: dict[str, bytes] = {}  # in place of what was listed
        self.asked: list[dict[str, str]] = []

    async def serve(self, call: Call) -> None:
        if call.path == SECRET:
            if session["GetSecretRequest"].FromString(await call.receive()).ID != "t":
                raise Status(Code.NOT_FOUND, "no such secret")
            await call.send(session["GetSecretResponse"](data=b"hush\n").SerializeToString())
        elif call.path == DIFF_COPY:
            self.asked.append(dict(call.metadata))
            await self.send_folder(call, self.folders[call.metadata["dir-name"]])
        elif call.path == CHECK_AGENT:
            if session["GetSecretRequest"].FromString(await call.receive()).ID != "default":
                raise Status(Code.NOT_FOUND, "no such agent")
            await call.send(b"")
        elif call.path == UPLOAD:
            assert call.metadata["urlpath"] == "/one"
            sent = archive({"Dockerfile": "FROM busybox\nCOPY a /\n", "a": "sent\n"})
            for at in range(0, len(sent), 3000):
                message = session["BytesMessage"](data=sent[at : at + 3000])
                await call.send(message.SerializeToString())
        elif call.path == FORWARD_AGENT:  # one that says everything back
            while data := await call.receive():
                await call.send(data)
        else:
            raise Status(Code.UNIMPLEMENTED, call.path)

    async def send_folder(self, call: Call, files: Mapping[str, bytes]) -> None:
        async def send(**packet: Any) -> None:
            await call.send(session["Packet"](**packet).SerializeToString())

        only = call.metadata.get("followpaths")  # of several the last one
        names = [name for name in sorted(files) if only is None or name.title() in FOLLOWED]
        for name in names:
            mode = IS_FOLDER | 0o755 if name.endswith("/") else 0o644
            found = session["Stat"](
                path=name.rstrip("/").encode(), mode=mode, size=len(files[name])
            )
            await send(type=STAT, stat=found)
        await send(type=STAT)
        while (data := await call.receive()) is not None:
            packet = session["Packet"].FromString(data)
            if packet.type == FIN:
                await send(type=FIN)
                return
            assert packet.type == REQUEST
            content = {**files, **self.sent}[names[packet.ID]]
            for at in range(0, len(content), 32768):
                await send(type=DATA, ID=packet.ID, data=content[at : at + 32768])
            await send(type=DATA, ID=packet.ID)

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Connection]:
        """Within the block the session is open, and calls can be made."""
        here, there = memory_stream_pair()
        ours, theirs = memory_stream_pair()
        connection = Connection(ours, is_client=True)
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.kit.sessions.keep, "s", there, self.name)
                nursery.start_soon(Connection(here, is_client=False).serve, self.serve)
                handle = partial(self.kit.handle, lambda _id, _names: None)
                nursery.start_soon(Connection(theirs, is_client=False).serve, handle)
                async with connection.opened():
                    yield connection
                nursery.cancel_scope.cancel()

    async def build(self, connection: Connection, name: str, **options: str) -> tuple[Any, str]:
        """Build as buildx: return what Control.Solve answers, and the names of all steps."""
        exporter = control["Exporter"](Type="moby", Attrs={"name": name})
        request = control["SolveRequest"](Ref="r", Session="s", Exporters=[exporter])
        answers: list[Any] = []
        steps: dict[str, Any] = {}

        async def solve() -> None:
            data = await connection.ask(f"{CONTROL}Solve", request.SerializeToString())
            answers.append(control["SolveResponse"].FromString(data))

        async def follow() -> None:
            async with connection.call(f"{CONTROL}Status") as call:
                await call.send(control["StatusRequest"](Ref="r").SerializeToString(), is_last=True)
                while (data := await call.receive()) is not None:
                    for vertex in control["StatusResponse"].FromString(data).vertexes:
                        steps[vertex.digest] = vertex

        async def ask(method: str, message: Any) -> bytes:
            data = message.SerializeToString()
            return await connection.ask(f"{BRIDGE}{method}", data, [(BUILD_ID, "r")])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            nursery.start_soon(solve)
            wanted = gateway["SolveRequest"](Frontend="dockerfile.v0", FrontendOpt=options)
            found = gateway["SolveResponse"].FromString(await ask("Solve", wanted))
            await ask("Return", gateway["ReturnRequest"](result=found.result))
        assert all(vertex.HasField("completed") for vertex in steps.values())
        return answers[0], " ".join(vertex.name for vertex in steps.values())


async def test_dockerfile_and_its_list_may_be_links(monkeypatch: pytest.MonkeyPatch) -> None:
    links = {"near": "real/list", "chain": "/near", "folder": "real", "through": "folder/up"}
    links |= {"real/up": "../real/list", "loop": "loop", "nowhere": "../list"}

    async def send_folder(*_: object, **__: object) -> AsyncIterator[bytes]:
        data = io.BytesIO(archive({"real/list": ".env"}))
        with tarfile.open(fileobj=data, mode="a") as tar:
            for name, target in {**links, "hard": "real/list"}.items():
                entry = tarfile.TarInfo(name)
                entry.type = tarfile.SYMTYPE if name in links else tarfile.LNKTYPE
                entry.linkname = target
                tar.addfile(entry)
        yield data.getvalue()

    monkeypatch.setattr("swarmlet.build.buildkit.filesync.send_folder", send_folder)
    client = Connection(memory_stream_pair()[0], is_client=True)
    found = await read_files(client, "context", [*links, "hard", "none"])
    assert found == dict.fromkeys(("near", "chain", "through", "real/up", "hard"), b".env")


def test_options_are_read_in_the_forms_of_other_clients() -> None:
    options = {
        "cache-imports": json.dumps([{"Type": "registry", "Attrs": {"ref": "a"}}]),
        "cache-from": "a,b",
        "context:one": "oci-layout:store:v1",
        "context:two": "docker-image://c",
        "build-arg:BUILDKIT_CONTEXT_KEEP_GIT_DIR": "1",
    }
    request = read_options(options, Platform("linux", "amd64"))
    assert [place.name for place in request.cache_from] == ["a", "b"]
    assert request.contexts == {"one": "oci-layout://store:v1", "two": "docker-image://c"}
    assert request.arguments == {"BUILDKIT_CONTEXT_KEEP_GIT_DIR": "1"}


DOCKERFILE = b"""FROM busybox
COPY . /srv
RUN --mount=type=secret,id=t cat /run/secrets/t > /copy
"""


@pytest.mark.level4
async def test_client_is_asked_for_files_and_secrets(yard: Yard) -> None:
    many = {f"sub/{number:03d}": b"%d" % number for number in range(150)}
    files = {"a": b"x" * 200_000, "empty": b"", "sub/": b"", **many}
    client = Client(yard, {"dockerfile": {"Dockerfile": DOCKERFILE}, "context": files})
    options = {"force-network-mode": "none", "build-arg:BUILDKIT_INLINE_CACHE": "1"}
    async with client.connected() as connection:
        answer, steps = await client.build(connection, "docker.io/library/shop:1", **options)
    image = yard.images.resolve("shop:1")
    assert answer.ExporterResponse["containerimage.config.digest"] == image.id
    assert "[2/3] COPY . /srv" in steps
    found = await yard.files(image)
    assert found["copy"] == "hush\n"
    assert found["srv/a"] == "x" * 200_000
    assert {name: found[f"srv/{name}"].encode() for name in many} == many


@pytest.mark.level4
async def test_files_that_are_edited_while_a_build_waits_come_whole(
    yard: Yard, monkeypatch: pytest.MonkeyPatch
) -> None:
    @asynccontextmanager
    async def turn(*_: object) -> AsyncIterator[None]:
        files.update(a=b"longer now", b=b"short")
        yield

    files = {"a": b"short", "b": b"longer then"}
    text = b"FROM busybox\nCOPY . /\n"
    client = Client(yard, {"dockerfile": {"Dockerfile": text}, "context": files})
    client.name = "shop"
    monkeypatch.setattr(yard.builder, "_turn", turn)
    async with client.connected() as connection:
        await client.build(connection, "shop:1")
    assert await yard.files(yard.images.resolve("shop:1")) == {"a": "longer now", "b": "short"}


@pytest.mark.level4
async def test_context_comes_from_the_clients_standard_input(yard: Yard) -> None:
    async with Client(yard, {}).connected() as connection:
        options = {"context": "http://buildkit-session/one"}
        await Client(yard, {}).build(connection, "docker.io/library/shop:1", **options)
    assert await yard.files(yard.images.resolve("shop:1")) == {"a": "sent\n"}
    # The client's own Dockerfile comes before the one in such a context.
    client = Client(yard, {"dockerfile": {"Dockerfile": b"FROM busybox\nCOPY a /b\n"}})
    async with client.connected() as connection:
        await client.build(connection, "shop:2", **options, dockerfilekey="dockerfile")
    assert await yard.files(yard.images.resolve("shop:2")) == {"b": "sent\n"}


@pytest.mark.level4
async def test_a_result_is_not_collected_before_it_has_its_name(
    yard: Yard, monkeypatch: pytest.MonkeyPatch
) -> None:
    tag = yard.images.tag

    async def collect_first(source: str, target: str) -> None:
        await yard.images.collect(())
        await tag(source, target)

    monkeypatch.setattr(yard.images, "tag", collect_first)
    async with Client(yard, {}).connected() as connection:
        options = {"context": "http://buildkit-session/one"}
        await Client(yard, {}).build(connection, "docker.io/library/shop:1", **options)
    built = yard.images.resolve("shop:1").id
    assert built in (await yard.images.collect((), tagged_too=True)).deleted


@pytest.mark.level4
async def test_dockerfile_is_asked_without_a_build(yard: Yard) -> None:
    client = Client(yard, {"dockerfile": {"Web": b"FROM busybox AS web\nARG A=1\nCMD top\n"}})

    async def ask(connection: Connection, question: str) -> Mapping[str, bytes]:
        options = {"requestid": f"frontend.{question}", "filename": "Web"}
        wanted = gateway["SolveRequest"](Frontend="dockerfile.v0", FrontendOpt=options)
        data = await connection.ask(f"{BRIDGE}Solve", wanted.SerializeToString(), [(BUILD_ID, "r")])
        found: Mapping[str, bytes] = gateway["SolveResponse"].FromString(data).result.metadata
        return found

    async with client.connected() as connection, trio.open_nursery() as nursery:
        solve = control["SolveRequest"](Ref="r", Session="s").SerializeToString()
        nursery.start_soon(connection.ask, f"{CONTROL}Solve", solve)
        found = await ask(connection, "lint")
        (warning,) = json.loads(found["result.json"])["warnings"]
        assert warning["ruleName"] == "JSONArgsRecommended"
        assert warning["url"].endswith("/json-args-recommended/")
        assert warning["location"]["ranges"] == [{"start": {"line": 3}, "end": {"line": 3}}]
        assert found["result.statuscode"] == b"1"
        assert found["result.txt"].startswith(b"Web:3: JSONArgsRecommended")
        found = await ask(connection, "outline")
        assert json.loads(found["result.json"])["args"][0]["value"] == "1"
        found = await ask(connection, "targets")
        assert json.loads(found["result.json"])["targets"][0]["name"] == "web"
        nursery.cancel_scope.cancel()


@pytest.mark.level4
async def test_agent_of_the_client_is_behind_a_socket(yard: Yard) -> None:
    client = Client(yard, {})
    folder = yard.folder / "agent"
    folder.mkdir()
    async with client.connected():
        found = await client.kit.sessions.find("s")
        async with found.lend_agent("other", folder) as path:
            assert path == ""
        async with found.lend_agent("default", folder) as path:
            assert path == f"{folder}/agent"
            with tempfile.TemporaryDirectory() as short:  # as a command has it
                (link := Path(short) / "s").symlink_to(path)
                async with await trio.open_unix_socket(link) as rude:  # it reads no answer
                    rude.socket.shutdown(trio.socket.SHUT_RD)
                    await rude.send_all(b"sign that")
                    with pytest.raises(trio.BrokenResourceError), trio.fail_after(60):
                        await rude.send_all(bytes(64 << 20))
                async with await trio.open_unix_socket(link) as agent:
                    await agent.send_all(b"sign this")
                    assert await agent.receive_some() == b"sign this"


@pytest.mark.level4
async def test_status_may_be_asked_when_the_build_is_over(yard: Yard) -> None:
    """buildx begins with an empty build, and fails if its status does not end in three seconds."""
    async with Client(yard, {}).connected() as connection:
        await connection.ask(f"{BRIDGE}Return", b"", [(BUILD_ID, "r")])
        solve = control["SolveRequest"](Ref="r").SerializeToString()
        await connection.ask(f"{CONTROL}Solve", solve)
        async with connection.call(f"{CONTROL}Status") as call:
            await call.send(control["StatusRequest"](Ref="r").SerializeToString(), is_last=True)
            assert await call.receive() is None


@pytest.mark.level4
async def test_what_cannot_be_built_is_said_to_the_client(yard: Yard) -> None:
    client = Client(yard, {"dockerfile": {"dockerfile": b"RNU x"}, "context": {}})

    async def refusal(connection: Connection, method: str, message: Any) -> str:
        with pytest.raises(Status) as caught:
            await connection.ask(method, message.SerializeToString(), [(BUILD_ID, "r")])
        return str(caught.value)

    async with client.connected() as connection:
        solve = control["SolveRequest"](Ref="r", Session="s", Frontend="dockerfile.v0")
        assert "did you mean RUN?" in await refusal(connection, f"{CONTROL}Solve", solve)
        solve = control["SolveRequest"](Ref="r", Session="s", Frontend="gateway.v0")
        assert "only Dockerfiles" in await refusal(connection, f"{CONTROL}Solve", solve)
        graph = control["SolveRequest"].FromString(b"\x0a\x01r\x12\x00")  # with a Definition
        assert "only Dockerfiles" in await refusal(connection, f"{CONTROL}Solve", graph)
        exporter = control["Exporter"](Type="gcr")
        solve = control["SolveRequest"](Ref="r", Exporters=[exporter])
        assert "output type gcr is not" in await refusal(connection, f"{CONTROL}Solve", solve)
        assert "is not supported" in await refusal(
            connection, f"{CONTROL}ListenBuildHistory", solve
        )


@pytest.mark.level5
@needs_buildx
async def test_docker_builds_with_buildx_and_compose() -> None:
    async with box() as b:
        folder = Path(b.lab.folder) / "shop"
        shutil.copytree(PLUGINS, folder / "home/.docker/cli-plugins")
        (folder / "Dockerfile").write_text("FROM busybox\nCOPY a /a\nCMD cat /a\n")
        (folder / "a").write_text("hello\n")
        (folder / "compose.yml").write_text("services:\n  web:\n    build: .\n    image: web:1\n")
        home = f"HOME={folder}/home"
        # The client sends what links lead to beside them.
        (folder / "Dockerfile").rename(folder / "Shop")
        (folder / "Dockerfile").symlink_to("Shop")
        await b.host.run("env", home, "docker", "build", "-t", "shop:1", str(folder))
        assert await b.out("run", "--rm", "shop:1") == "hello"
        # Of the same folder only what has changed is asked for, and the build has all of it.
        (folder / "a").write_text("other\n")
        await b.host.run("env", home, "docker", "build", "-t", "shop:1", str(folder))
        assert await b.out("run", "--rm", "shop:1") == "other"
        (folder / "a").write_text("hello\n")
        pushed = ("docker", "build", "--push", "-t", "localhost:5000/shop:2", str(folder))
        await b.host.run("env", home, *pushed)
        seen = await b.swarmlet("manifest", "inspect", "localhost:5000/shop:2")
        assert '"layers"' in seen.stdout
        out = f"{folder}/out"
        await b.docker("rmi", "shop:1", "localhost:5000/shop:2")
        kept = await b.host.run("env", home, "docker", "build", "-q", str(folder))
        files = await b.host.run("env", home, "docker", "build", "-q", "-o", out, str(folder))
        assert not files.stdout.strip()  # there is no image whose id it could print
        await b.docker("rmi", kept.stdout.strip())  # the same image, and still here
        assert (folder / "out" / "a").read_text() == "hello\n"
        assert (folder / "out" / "bin" / "sh").exists()
        both = ("--platform", "linux/amd64,linux/arm64", "-o", f"type=tar,dest={out}.tar")
        await b.host.run("env", home, "docker", "build", *both, str(folder))
        with tarfile.open(f"{out}.tar") as tar:
            assert {"linux_amd64/a", "linux_arm64/a"} < set(tar.getnames())
        for kind in ("oci", "docker"):
            to = f"type={kind},dest={out}.{kind}"
            await b.host.run("env", home, "docker", "build", "-t", "x:3", "-o", to, str(folder))
            loaded = await b.swarmlet("image", "load", f"{out}.{kind}")
            assert "x:3" in loaded.stdout
            await b.docker("rmi", "x:3")
        # A layout of the client's is a context, also when the node does not have its image.
        layout = ("-o", f"type=oci,tar=false,dest={out}-layout", "--label", "only=there")
        await b.host.run("env", home, "docker", "build", *layout, str(folder))
        based = ("--build-context", f"busybox=oci-layout://{out}-layout", "-t", "x:4")
        await b.host.run("env", home, "docker", "build", *based, str(folder))
        assert await b.out("inspect", "-f", "{{.Config.Labels.only}}", "x:4") == "there"
        await b.docker("rmi", "x:4")
        # Steps go to a folder of the client's, and come from there after a clean-up.
        cached = ["env", home, "docker", "build", "--progress=plain", "--cache-from"]
        cached += [f"type=local,src={out}-cache", "--cache-to", f"type=local,dest={out}-cache"]
        await b.host.run(*cached, str(folder))
        await b.docker("image", "prune", "-f")
        await b.docker("builder", "prune", "-f")
        done = await b.host.run(*cached, "-t", "shop:4", str(folder))
        assert "CACHED" in done.stderr
        # Of a build for its files alone no image is left.
        assert await b.out("images", "-q", "--filter", "dangling=true") == ""
        compose = ("docker", "compose", "--project-directory", str(folder))
        await b.host.run("env", home, *compose, "up", "--build")
        assert await b.out("run", "--rm", "web:1") == "hello"
        # What was just built is up to date.
        first = await b.out("ps", "-aq")
        await b.host.run("env", home, *compose, "up")
        assert await b.out("ps", "-aq") == first != ""


BAKE = """
group "default" { targets = ["top", "beside"] }
target "base" {}
target "beside" { tags = ["beside"] }
target "top" {
  pull = true
  tags = ["top"]
  dockerfile-inline = "FROM base\\nCOPY --from=base /a /b\\nRUN echo $WHO >> /b"
  contexts = { base = "target:base" }
}
"""


@pytest.mark.level5
@needs_buildx
async def test_bake_builds_one_target_on_another() -> None:
    async with box() as b:
        folder = Path(b.lab.folder) / "shop"
        shutil.copytree(PLUGINS, folder / "home/.docker/cli-plugins")
        (folder / "Dockerfile").write_text("FROM busybox\nENV WHO=base\nCOPY a /a\n")
        (folder / ".dockerignore").write_text("home\n")
        (folder / "docker-bake.hcl").write_text(BAKE)
        for text in ("first", "second"):
            (folder / "a").write_text(f"{text}\n")
            bake = f"cd {folder} && HOME=$PWD/home docker buildx bake --progress plain"
            assert "error" not in (await b.host.run("sh", "-c", bake)).stderr.lower()
            assert await b.out("run", "--rm", "top", "cat", "/b") == f"{text}\nbase"
            assert await b.out("run", "--rm", "beside", "cat", "/a") == text


@pytest.mark.level5
@needs_buildx
async def test_steps_run_in_the_control_group_that_was_asked_for() -> None:
    async with box() as b:
        folder = Path(b.lab.folder) / "shop"
        folder.mkdir()
        (folder / "Dockerfile").write_text("FROM busybox\nRUN sleep 4321\n")
        parent = f"/{b.host.cgroup_parent}/jobs"
        find = ("find", "/sys/fs/cgroup", "-type", "d", "-path", f"*{parent}/*")

        async def groups() -> str:
            return (await b.host.run(*find, check=False)).stdout

        async def build(*client: str) -> None:
            await b.host.run(*client, "build", "--cgroup-parent", parent, str(folder))

        shutil.copytree(PLUGINS, folder / "home/.docker/cli-plugins")
        for client in (
            ("swarmlet",),
            ("env", "DOCKER_BUILDKIT=0", "docker"),
            ("env", f"HOME={folder}/home", "docker"),
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(build, *client)
                await eventually(groups, until=bool)
                nursery.cancel_scope.cancel()
            await eventually(groups, until=lambda found: not found)


def test_labels_have_one_order_however_they_come() -> None:
    request = read_options({"label:b": "", "label:a": ""}, Platform("linux", "amd64"))
    assert list(request.labels) == ["a", "b"]


@pytest.mark.level4
async def test_a_file_that_changed_while_it_was_sent_is_asked_for_again(yard: Yard) -> None:
    text = b"FROM busybox\nCOPY . /\n"
    client = Client(yard, {"dockerfile": {"Dockerfile": text}, "context": {"a": b"1", "b": b"2"}})
    client.name = "shop"
    for client.sent, expected in (({"a": b"longer"}, "longer"), ({"b": b"not asked for"}, "1")):
        async with client.connected() as connection:
            await client.build(connection, "shop:1")
        assert await yard.files(yard.images.resolve("shop:1")) == {"a": expected, "b": "2"}


@pytest.mark.parametrize("name", ["D[1]", "D[", "D\\x", "!D", " D ", "Dockerfile"])
async def test_a_file_is_asked_for_by_a_pattern_that_matches_its_name(name: str) -> None:
    client = Mock(call=Mock(side_effect=EOFError))
    with pytest.raises(EOFError):
        await read_files(client, "dockerfile", [name])
    pattern = dict(client.call.call_args.args[1])["followpaths"]
    assert fnmatchcase(name, pattern)
    assert not set(pattern) & set("[\\! ")
