"""Sources and contexts that are elsewhere: files, archives, Dockerfiles and repositories."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import io
import os
import re
import socket
import subprocess
import tarfile
import threading
import time
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from swarmlet.build import fileops
from swarmlet.build.copying import Transfer
from swarmlet.build.downloads import is_link, is_repository
from swarmlet.build.errors import BuildError
from swarmlet.engine.files.rootfs import Folder
from tests.build.yard import Yard, archive
from tests.images.registries import free_port, running_server

pytestmark = pytest.mark.level4


@pytest.fixture
def site(tmp_path: Path) -> Iterator[str]:
    """A web server of the folder `site`; its address."""
    (tmp_path / "site").mkdir()
    handler = partial(SimpleHTTPRequestHandler, directory=str(tmp_path / "site"))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def repositories(tmp_path: Path) -> Iterator[str]:
    """A Git server with the repository shop.git; its address."""
    shop = tmp_path / "repositories" / "shop.git"
    (shop / "docker").mkdir(parents=True)
    (shop / "docker" / "Dockerfile").write_text("FROM scratch\n")
    (shop / "a").write_text("1")
    identity = ("-c", "user.name=a", "-c", "user.email=a@b")
    for words in (("init", "-q"), ("add", "."), (*identity, "commit", "-qm", "1"), ("tag", "v1")):
        subprocess.run(["git", *words], cwd=shop, check=True)
    port = free_port()
    flags = ("--export-all", "--reuseaddr", "--listen=127.0.0.1", f"--port={port}")
    base = f"--base-path={shop.parent}"
    with subprocess.Popen(["git", "daemon", *flags, base], start_new_session=True) as server:
        for _ in range(3000):  # a minute: it is a program that starts
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                break
            time.sleep(0.02)
        yield f"git://127.0.0.1:{port}/shop.git"
        os.killpg(server.pid, 15)


def bring(folder: Path, link: str, *, target: str = "/", checksum: str = "") -> tuple[str, ...]:
    return fileops.bring(str(folder), {}, [link], target, checksum, False)


def test_files_come_with_their_names_and_are_what_was_said(site: str, tmp_path: Path) -> None:
    for name in ("tool v1.bin", "other"):
        (tmp_path / "site" / name).write_bytes(b"tool")
    folder = tmp_path / "in"
    folder.mkdir()
    sum_ = f"sha256:{hashlib.sha256(b'tool').hexdigest()}"
    assert bring(folder, f"{site}/tool%20v1.bin?x=1", checksum=sum_) == ("tool v1.bin",)
    assert (folder / "tool v1.bin").read_bytes() == b"tool"
    with pytest.raises(BuildError, match="digest mismatch"):
        bring(folder, f"{site}/other", checksum=f"sha256:{'0' * 64}")
    with pytest.raises(BuildError, match="/none: File not found"):
        bring(folder, f"{site}/none")
    (tmp_path / "site" / "list").mkdir()
    assert bring(folder, f"{site}/list/") == ("list",)
    assert bring(folder, site, target="/srv/.") == ("__unnamed__",)


async def test_archive_from_an_address_is_not_taken_for_one_of_the_context(
    yard: Yard, site: str, tmp_path: Path
) -> None:
    tar = archive({"f": "1"})
    (tmp_path / "site" / "a.tar").write_bytes(tar)
    fetched = await yard.build(f"FROM busybox\nADD {site}/a.tar /\n")
    assert list(await yard.files(fetched)) == ["a.tar"]
    own = await yard.build("FROM busybox\nADD a.tar /\n", {"a.tar": tar.decode()}, mode=0o600)
    assert list(await yard.files(own)) == ["f"]


async def test_build_takes_a_repository_with_its_history_and_several_archives(
    yard: Yard, site: str, repositories: str, tmp_path: Path
) -> None:
    (tmp_path / "site" / "a.tar").write_bytes(archive({"f": "1"}))
    image = await yard.build(
        "",
        text=b"FROM busybox\nCOPY .git/HEAD /\nCOPY --from=one f /1\nCOPY --from=two f /2\n",
        remote=repositories,
        arguments={"BUILDKIT_CONTEXT_KEEP_GIT_DIR": "1"},
        contexts=dict.fromkeys(("one", "two"), f"{site}/a.tar"),
    )
    assert list(await yard.files(image)) == ["HEAD", "1", "2"]


def test_context_is_a_tar_a_dockerfile_or_a_repository(
    site: str, repositories: str, tmp_path: Path
) -> None:
    with tarfile.open(tmp_path / "site" / "shop.tgz", "w:gz") as tar:
        entry = tarfile.TarInfo("a")
        entry.size = 1
        tar.addfile(entry, io.BytesIO(b"1"))
    (tmp_path / "site" / "plain").write_text("FROM scratch\n")
    # A repository as files on a web server, which knows nothing of Git.
    bare = tmp_path / "site" / "bare.git"
    shop = tmp_path / "repositories" / "shop.git"
    subprocess.run(["git", "clone", "-q", "--bare", str(shop), str(bare)], check=True)
    subprocess.run(["git", "update-server-info"], cwd=bare, check=True)
    expected = {
        f"{site}/bare.git#v1:docker": (None, ["Dockerfile"]),
        f"{site}/shop.tgz": (None, ["a"]),
        f"{site}/plain": (b"FROM scratch\n", []),
        repositories: (None, ["a", "docker"]),
        f"{repositories}#v1:docker": (None, ["Dockerfile"]),
    }
    for number, (link, (text, names)) in enumerate(expected.items()):
        folder = tmp_path / str(number) / "context"
        folder.mkdir(parents=True)
        fetched = fileops.fetch_context(link, str(folder))
        assert fetched.dockerfile == text
        assert (fetched.time or 0) > 1_700_000_000
        assert sorted(path.name for path in folder.iterdir()) == names
    for wrong, complaint in (("#v2", "v2"), ("#v1:../..", "has no directory")):
        folder = tmp_path / wrong[:3] / complaint[:2]
        folder.mkdir(parents=True)
        with pytest.raises(BuildError, match=complaint):
            fileops.fetch_context(f"{repositories}{wrong}", str(folder))


def test_checksum_of_a_repository_is_that_of_its_commit_or_tag(
    repositories: str, tmp_path: Path
) -> None:
    git = ("git", "-C", f"{tmp_path}/repositories/shop.git", "-c", "user.name=a")
    subprocess.run([*git, "-c", "user.email=a@b", "tag", "-am", "2", "v2"], check=True)
    commit, tag = subprocess.check_output([*git, "rev-parse", "HEAD", "v2"], text=True).split()
    for checksum in (commit[:8], tag):
        (tmp_path / checksum).mkdir()
        assert bring(tmp_path / checksum, f"{repositories}#v2", checksum=checksum)
    with pytest.raises(BuildError, match=f"checksum mismatch: 0+ was wanted, {commit} came"):
        bring(tmp_path, f"{repositories}#v2", checksum="0" * 40)


def test_what_is_elsewhere_is_told_from_a_file() -> None:
    assert [is_link(text) for text in ("a/b", "https://h/x", "git@h:x.git")] == [False, True, True]
    assert is_repository("https://h/shop.git#main")
    assert not is_repository("https://h/shop.tgz")


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
        b"SSH-2.0-OpenSSH\r\n",
    ],
)
def test_half_of_a_file_is_not_taken(answer: bytes, tmp_path: Path) -> None:
    def serve() -> None:
        with server.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        with pytest.raises(BuildError, match=r"broke off|did not answer"):
            bring(tmp_path, f"http://127.0.0.1:{server.getsockname()[1]}/tool")


def test_a_repository_can_be_mounted_for_any_user(repositories: str, tmp_path: Path) -> None:
    fileops.fetch_context(repositories, str(tmp_path / "context"))
    assert (tmp_path / "context").stat().st_mode & 0o777 == 0o755


def git(folder: Path, *words: str) -> str:
    settings = ("-c", "user.name=a", "-c", "user.email=a@b", "-c", "protocol.file.allow=always")
    return subprocess.check_output(["git", *settings, *words], cwd=folder, text=True).strip()


@pytest.fixture
def nested(site: str, tmp_path: Path) -> str:
    """A repository with a submodule beside it, and settings that would keep Git from that."""
    for name in ("part", "whole"):
        git(tmp_path, "init", "-q", f"site/{name}")
        folder = tmp_path / "site" / name
        (folder / ".gitconfig").write_text("[protocol]\nallow = never\n")
        if name == "whole":
            git(folder, "remote", "add", "origin", str(folder / ".git"))
            git(folder, "submodule", "-q", "add", "../../part/.git", "part")
        for line in ("add .", "commit -qm 1", "tag -am 1 v1", "update-server-info"):
            git(folder, *line.split())
    return f"{site}/whole/.git"


def test_a_kept_repository_has_its_tag_and_submodule_and_nothing_of_this_fetch(
    nested: str, tmp_path: Path
) -> None:
    digests = set()
    for password in ("one", "two"):
        folder, link = tmp_path / password, nested.replace("//", f"//me:{password}@")
        fileops.fetch_context(f"{link}#v1", str(folder), keeps_git=True)
        digests.add(
            fileops.digest([Transfer(origin=Folder(str(folder)), sources=(".",), target="/")])
        )
        assert (folder / "part/.gitconfig").exists()
        assert git(folder, "describe", "--dirty") == "v1"
        assert git(folder, "remote", "get-url", "origin") == nested
    assert len(digests) == 1


def test_the_address_of_a_repository_takes_options(nested: str, tmp_path: Path) -> None:
    fileops.fetch_context(f"{nested}?tag=v1&subdir=part&submodules=false", str(tmp_path / "part"))
    assert not os.listdir(tmp_path / "part")
    wrong = {"branch=v1": "heads", "commit=x": "mismatch", "ref=a#b": "contradict", "a": "not one"}
    for query, complaint in wrong.items():
        with pytest.raises(BuildError, match=complaint):
            fileops.fetch_context(f"{nested}?{query}", str(tmp_path / complaint))


@pytest.fixture
def gate(tmp_path: Path, nested: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """A proxy that is `site` for every host, and wants a token for its repositories.

    It notes the command lines that have that token.
    """
    shown: list[str] = []

    class Handler(SimpleHTTPRequestHandler):
        def do_GET(self) -> None:
            for line in Path("/proc").glob("[0-9]*/cmdline"):
                with contextlib.suppress(OSError):
                    shown.extend(re.findall(r"git.*s3(?:/|%2F)cret", line.read_text("latin-1")))
            if self.headers["Proxy-Authorization"] != basic("max:gate"):
                return self.refuse(407, "Proxy-Authenticate")
            if ".git" in self.path and self.headers["Authorization"] != TOKEN:
                return self.refuse(401, "WWW-Authenticate")
            self.path = self.path.removeprefix("http://far.invalid")
            return super().do_GET()

        def refuse(self, status: int, header: str) -> None:
            self.send_response(status)
            self.send_header(header, 'Basic realm="r"')
            self.send_header("Content-Length", "0")
            self.end_headers()

    with running_server(partial(Handler, directory=str(tmp_path / "site"))) as port:
        monkeypatch.setenv("HTTP_PROXY", f"http://max:gate@127.0.0.1:{port}")
        yield shown


def basic(login: str) -> str:
    return f"Basic {base64.b64encode(login.encode()).decode()}"


TOKEN = basic("x-access-token:s3/cret")


async def test_the_daemons_proxy_and_a_token_lead_to_a_private_repository(
    gate: list[str], yard: Yard, tmp_path: Path
) -> None:
    (tmp_path / "site/tool").write_text("1")
    text = "FROM busybox\nADD http://far.invalid/tool http://far.invalid/whole/.git /\n"
    with pytest.raises(BuildError, match="could not read Username"):
        await yard.build(text, secrets={"GIT_AUTH_TOKEN.other.invalid": b"s3/cret"})
    image = await yard.build(text, secrets={"GIT_AUTH_TOKEN.far.invalid": b"s3/cret\n"})
    assert {"tool", "part/.gitconfig"} <= set(await yard.files(image))
    await yard.build(text.replace("//far.invalid/whole", "//:s3%2Fcret@far.invalid/whole"))
    with pytest.raises(BuildError, match="Authentication failed") as refusal:
        await yard.build(text, secrets={"GIT_AUTH_TOKEN": b"wrong"})
    assert "wrong" not in str(refusal.value)
    assert not gate


@pytest.mark.usefixtures("gate")
async def test_a_secret_may_be_the_whole_header(yard: Yard) -> None:
    text = "FROM busybox\nADD http://far.invalid/whole/.git /\n"
    secrets = {"GIT_AUTH_HEADER": f"{TOKEN}\n".encode(), "GIT_AUTH_TOKEN": b"wrong"}
    assert "part/.gitconfig" in await yard.files(await yard.build(text, secrets=secrets))
    for wrong, complaint in (b"Bearer wrong", "Username"), (b"a\nwrong: b", "must be one line"):
        with pytest.raises(BuildError, match=complaint) as refusal:
            await yard.build(text, secrets=secrets | {"GIT_AUTH_HEADER.far.invalid": wrong})
        assert "wrong" not in str(refusal.value)
