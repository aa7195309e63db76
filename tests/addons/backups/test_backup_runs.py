"""Whole runs with Debian's restic and the newest, on real repositories, without a daemon."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import select
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from swarmlet.addons.backups import contents
from swarmlet.addons.backups.requests import Repository
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.addons.backups.saving import Run
from swarmlet.client.sync import Client, Refused
from swarmlet.model import BackupSchedule, backups
from swarmlet.model.backups import BackupRequest
from tests.addons.backups.servers import PROGRAMS, needs_rclone, served
from tests.addons.backups.test_backup_archives import files_in, tar_of

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(shutil.which("restic") is None, reason="needs restic"),
]

OPENSSH = PROGRAMS.parents[1] / "ssh/usr/bin"


@pytest.fixture(params=["debian", pytest.param("newest", marks=[needs_rclone, pytest.mark.costly])])
def version(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    if request.param == "newest":
        monkeypatch.setenv("PATH", str(PROGRAMS), prepend=":")
    return str(request.param)


@pytest.fixture(scope="module")
def empty(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository with a cheap key. Restic's own costs half a second at each call."""
    folder = tmp_path_factory.mktemp("empty")
    restic = Restic(str(folder), "pw", {})
    restic.open_or_create(on_root_disk=True)
    master = subprocess.check_output(
        ["restic", "-q", "--no-cache", "-r", folder, "cat", "masterkey"],
        env=os.environ | {"RESTIC_PASSWORD": "pw"},
    )
    salt, nonce = os.urandom(64), os.urandom(16)
    key = hashlib.scrypt(b"pw", salt=salt, n=2, r=1, p=1, dklen=64)

    def encrypt(secret: bytes, counter: bytes, data: bytes) -> bytes:
        return Cipher(algorithms.AES(secret), modes.CTR(counter)).encryptor().update(data)

    sealed = encrypt(key[:32], nonce, master)
    tag = Poly1305.generate_tag(key[48:] + encrypt(key[32:48], nonce, bytes(16)), sealed)
    (old,) = (folder / "keys").iterdir()
    texts = {"salt": salt, "data": nonce + sealed + tag}
    found = json.loads(old.read_bytes()) | {"N": 2, "r": 1, "p": 1}
    text = json.dumps(found | {name: base64.b64encode(it).decode() for name, it in texts.items()})
    old.unlink()
    (folder / "keys" / hashlib.sha256(text.encode()).hexdigest()).write_text(text)
    return folder


@pytest.fixture
def folder(empty: Path, tmp_path: Path) -> Path:
    """A new repository, which is also the bucket of a server for its parent."""
    return shutil.copytree(empty, tmp_path / "served/bucket")


class Site:
    """A manager with the volume `data`, which keeps the findings of each run as the API does."""

    def __init__(
        self, repository: object, variables: Any = frozendict(), name: str = "site"
    ) -> None:
        self.name = name
        self.files: dict[str, Any] = {"photo": os.urandom(1_500_000)}
        self.directories: list[str] = []
        self.has_room = True
        self.restic = Restic(str(repository), "pw", variables)
        self.schedule = BackupSchedule(
            id="default",
            repository=str(repository),
            repository_id=self.restic.identify(),
            every=3600,
        )

    def get(self, path: str, **_: Any) -> Any:
        row = {"NodeID": "n", "Node": "h1", "Services": ["app"]}
        volume = {
            "Name": "data",
            "Options": {},
            "Labels": {},
            "InUse": True,
            "Status": "",
            "Size": 0,
        }
        return {
            "/swarm": {"ID": self.name},
            "/info": {"Swarm": {"NodeID": "n"}},
            "/swarmlet/restore": {"Takeover": 0},
            "/swarmlet/nodes/volumes": {"Volumes": [row | volume], "Warnings": []},
            "/swarmlet/nodes/directories": [row | {"Name": one} for one in self.directories],
            "/swarmlet/nodes/n/directories": {"HoldsData": True, "Size": None},
        }[path]

    def post(self, _: str, news: dict[str, Any]) -> None:
        self.schedule = replace(self.schedule, bad_packs=tuple(news.get("BadPacks", ())))

    def stream(self, method: str, path: str, query: Any = None, **_: Any) -> Iterator[bytes]:
        if "directories" in path and not (self.has_room or query.get("live")):
            raise Refused(409, "it is in use, and the disk of /x has no space for a copy of it")
        yield os.urandom(100) if method == "POST" else tar_of(self.files)

    def run(self, **changes: Any) -> tuple[str, str]:
        self.schedule = replace(self.schedule, **changes)
        run = Run(cast("Client", self), self.restic, self.schedule, time.time(), is_upgraded=True)
        result, self.id, self.findings = run.make(), run.id, run.findings
        damaged, bad = tuple(run.findings["Damaged"]), tuple(run.findings["BadPacks"])
        self.schedule = replace(self.schedule, damaged=damaged, bad_packs=bad)
        return result

    def restored(self, run: str | None = None) -> dict[str, bytes | None]:
        manifest = contents.find_backup(self.restic, run, self.name)
        return files_in(contents.read_archive(self.restic, manifest.volumes[0]))

    def ask(self, action: str, **given: Any) -> dict[str, Any]:
        repository = Repository(lambda: cast("Client", self), self.restic, self.schedule)
        return repository.answer(BackupRequest(action=action, **given))

    def backups(self) -> list[str]:
        return [row["ID"] for row in self.ask("list")["Rows"]]


def spoil(folder: Path, how: str) -> Path:
    pack = max((folder / "data").glob("*/*"), key=lambda one: one.stat().st_size)
    if how == "index":
        pack = max((folder / "index").iterdir(), key=lambda one: one.stat().st_size)
    content = pack.read_bytes()
    pack.unlink()
    if how != "lost":
        pack.write_bytes(content[:99] + (b"12345678" + content[107:] if how == "changed" else b""))
    return pack


@pytest.mark.parametrize("how", ["lost", "cut", "changed", "index"])
def test_the_run_that_finds_damage_warns_and_is_whole(version: str, folder: Path, how: str) -> None:
    site = Site(folder)
    # Only a changed pack has to be read. The older restic tries to read a lost one for a minute.
    assert site.run(read_limit=None if how == "changed" else 0) == ("complete", "")
    first = site.id
    spoil(folder, how)
    outcome, message = site.run()
    assert (outcome, message[:26]) == ("complete", "the repository was damaged"), message
    assert site.restored() == site.restored(first) == site.files
    assert (site.run(keep={"last": 1}), site.schedule.damaged) == (("complete", ""), ())


def test_a_backup_whose_data_is_gone_is_named_and_kept_until_it_is_removed(
    version: str, folder: Path
) -> None:
    site = Site(folder)
    site.run(keep={"last": 5}, read_limit=0)
    first, site.files = site.id, {"other": b"new"}
    spoil(folder, "lost")
    assert "was damaged" in site.run()[1]
    assert (site.run(), site.schedule.damaged) == (("complete", ""), (first,))
    assert [row["Outcome"] for row in site.ask("list")["Rows"]] == ["damaged", *["complete"] * 2]
    assert site.ask("remove", runs=(first,)) == {"Removed": [first]}
    assert site.restic.check("1/1", lock=False) == ""


@needs_rclone
@pytest.mark.parametrize("version", ["newest"], indirect=True)
def test_what_a_verification_finds_is_repaired_by_a_run_that_reads_nothing(
    version: str, folder: Path
) -> None:
    site = Site(folder)
    site.run(read_limit=0)
    spoil(folder, "changed")
    assert site.run() == ("complete", "")
    assert not site.ask("verify")["Rows"][1]["IsWhole"]
    assert "was damaged" in site.run()[1]
    assert site.ask("verify")["Rows"][1]["Result"] == "saved, 1 entries"


@pytest.mark.costly
def test_small_changes_in_many_files_store_little(folder: Path) -> None:
    def size() -> int:
        return sum(one.stat().st_size for one in folder.rglob("*") if one.is_file())

    site = Site(folder)
    site.files = {f"{number:04}": os.urandom(6000) for number in range(2000)}
    site.run(keep={"last": 1}, read_limit=0)
    for start in (0, 1):
        before = size()
        site.files |= {name: site.files[name] + b"xy" for name in list(site.files)[start::100]}
        assert site.run() == ("complete", "")
        assert size() - before < 400_000
        assert (site.restored(), len(site.backups())) == (site.files, 1)
    spoil(folder, "lost")  # the tar that the patches refer to
    assert site.run()[0] == "complete"
    assert site.restored() == site.files
    site.files["large"] = os.urandom(5 << 20)
    assert site.run() == ("complete", "")
    assert site.restored() == site.files


def test_a_directory_is_saved_once_it_is_included_and_live_without_room(folder: Path) -> None:
    site = Site(folder)
    site.directories = ["/srv/photos"]
    assert site.run() == ("partial", backups.undecided_text(["/srv/photos"]))
    for changes, status in (
        ({"excluded": ("/srv/photos",)}, "left out"),
        ({"excluded": (), "included": ("/srv/photos",)}, "saved"),
        ({}, "read live"),
    ):
        site.has_room = status != "read live"
        assert site.run(**changes) == ("complete", "")
        assert site.ask("list", run=site.id)["Rows"][1]["Status"] == status
    assert site.findings["Live"] == ["/srv/photos"]
    assert site.ask("files", name="/srv/photos/photo")["Rows"][0]["Size"] == 1_500_000


def test_a_backup_of_the_first_release_is_restored_and_continued(
    version: str, folder: Path
) -> None:
    site = Site(folder)

    def save(name: str, content: bytes, *tags: str) -> str:
        words = ["restic", "--no-cache", "-r", str(folder), "backup", "--json", "-q", "--stdin"]
        words += ["--stdin-filename", name, "--host", "swarmlet"]
        words += ["--tag", ",".join(("swarmlet", "cluster=site", "run=old", *tags))]
        said = subprocess.check_output(
            words, input=content, env=os.environ | {"RESTIC_PASSWORD": "pw"}
        )
        return str(json.loads(said)["snapshot_id"])

    volume = {"name": "data", "node": "n", "hostname": "h1", "is_used": True, "labels": {}}
    volume |= {"options": {}, "run": "old", "snapshot": save("n-data.tar", tar_of(site.files))}
    manifest = {"format": 1, "run": "old", "node": "n", "state": save("swarm.backup", b"state")}
    save(
        "manifest.json",
        json.dumps(manifest | {"volumes": [volume]}).encode(),
        "manifest",
        "outcome=complete",
    )
    assert site.run(keep={"last": 2}) == ("complete", "")
    assert site.restored("old") == site.files
    site.run()
    assert not [one for one in site.restic.snapshots() if one.value("run") == "old"]


# Shared and remote repositories.


@contextmanager
def another_backup(folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """It holds its lock until its input is closed."""
    words = ["restic", "--no-cache", "-r", str(folder), "backup", "-q", "--stdin"]
    environment = os.environ | {"RESTIC_PASSWORD": "pw"}
    with subprocess.Popen(words, stdin=subprocess.PIPE, env=environment) as process:
        assert process.stdin is not None
        process.stdin.write(bytes(1 << 20))  # more than a pipe holds, so it has its lock by now
        yield process


def test_sites_share_a_repository_and_wait_for_its_lock(
    version: str, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two = Site(folder, name="one"), Site(folder, name="two")
    one.run()
    with another_backup(folder) as other:
        assert two.run(keep={"last": 1}) == ("complete", "")
        assert two.findings["OtherSwarms"] == 1
        with monkeypatch.context() as patch:
            patch.setattr("swarmlet.addons.backups.restic.EXCLUSIVE_LOCK_SECONDS", 0)
            assert (two.run(), len(two.backups())) == (("complete", ""), 2)
        monkeypatch.setattr(
            "swarmlet.addons.backups.restic.time.sleep",
            lambda _: other.stdin and other.stdin.close(),
        )
        assert (two.run(), len(two.backups())) == (("complete", ""), 1)
    assert (one.restored(), two.restored()) == (one.files, two.files)


@needs_rclone
def test_an_append_only_server_with_a_login(version: str, folder: Path) -> None:
    with served("restic", folder.parent, "--append-only") as access:
        site = Site(*access)
        # A larger repository is read in shares, and chance decides which has the spoiled pack.
        site.files = {"photo": os.urandom(300_000)}
        assert [site.run(), site.run()] == [("complete", "")] * 2
        if version == "newest":  # the older one repeats each refused call for a minute
            assert "--keep all" in site.run(keep={"last": 1})[1]
            assert site.restored(site.backups()[0]) == site.files
        owner = Repository(lambda: cast("Client", None), Restic(str(folder), "pw", {}))
        assert owner.answer(BackupRequest(action="remove", keep={"last": 1}))["Removed"]
        assert (site.restored(), site.backups()) == (site.files, [site.id])
        spoil(folder, "changed")
        if version == "debian":
            outcome, message = site.run()
            assert (outcome, "lacks data of volume data" in message) == ("partial", True), message
            assert site.run(read_limit=0)[0] == "partial"


@needs_rclone
def test_s3_with_a_private_ca(version: str, folder: Path, tmp_path: Path) -> None:
    certificate, key = str(tmp_path / "certificate"), str(tmp_path / "key")
    words = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=nas"
    more = ["-addext", "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key]
    subprocess.run([*words.split(), *more], check=True, capture_output=True)
    for one in (folder / "data").iterdir():  # S3 has no empty directories, and rclone lists each
        one.rmdir()
    with served("s3", folder.parent, "--cert", certificate, "--key", key) as (repository, keys):
        if version == "newest":  # the older one tries again for a minute
            with pytest.raises(BackupError, match="--cacert"):
                Restic(repository, "pw", keys).identify()
        keys |= {
            backups.CA: Path(certificate).read_text(),
            backups.OPTIONS: "s3.bucket-lookup=path",
        }
        site = Site(repository, keys)
        site.files["photo"] = os.urandom(500_000)  # so that it is read back as one share
        assert site.run(keep={"last": 1}) == ("complete", "")
        spoil(folder, "changed" if version == "newest" else "lost")
        assert "was damaged" in site.run(read_limit=None if version == "newest" else 0)[1]
        assert (site.restored(), site.backups()) == (site.files, [site.id])


@needs_rclone
@pytest.mark.skipif(not OPENSSH.exists(), reason="scripts/test unpacks OpenSSH")
def test_sftp_with_the_schedules_key(
    version: str, folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(OPENSSH), prepend=":")
    user, host = tmp_path / "user", tmp_path / "host"
    for key in (user, host):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    flags = ("--key", str(host), "--authorized-keys", f"{user}.pub")
    with served("sftp", folder.parent, *flags) as (repository, _):

        def access(host_key: Path) -> dict[str, str]:
            known = f"* {Path(f'{host_key}.pub').read_text()}"
            return {backups.SSH_KEY: user.read_text().strip(), backups.KNOWN_HOSTS: known}

        with pytest.raises(BackupError, match=r"HOST IDENTIFICATION|start the sftp session"):
            Site(repository, access(user))
        site = Site(repository, access(host))
        assert site.run() == ("complete", "")
        assert site.restored() == site.files


def test_a_proxy_of_the_schedule_is_used(version: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as proxy, ThreadPoolExecutor() as threads:
        proxy.settimeout(60)
        variables = {"HTTP_PROXY": f"http://127.0.0.1:{proxy.getsockname()[1]}"}
        opening = threads.submit(Restic("rest:http://nas.invalid/site/", "pw", variables).identify)
        asked = b""
        while not opening.done():
            if select.select([proxy], [], [], 0.05)[0]:
                with proxy.accept()[0] as connection:
                    asked += connection.recv(65536)
                    connection.sendall(b"HTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\n")
    assert b" http://nas.invalid/site/config " in asked
    assert isinstance(opening.exception(), BackupError)
