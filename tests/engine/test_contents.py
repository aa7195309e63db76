"""What is in an image, asked of a daemon as its users do."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.images.manifest import OCI_INDEX
from tests.addons.scan.test_osv import record, since
from tests.engine.box import box
from tests.images.making import docker_archive, make_image, make_index, oci_archive, tar_of

pytestmark = pytest.mark.level5

BASE = tar_of(
    ("etc/os-release", b'ID=alpine\nVERSION_ID=3.19.1\nPRETTY_NAME="Alpine Linux v3.19"\n'),
    ("lib/apk/db/installed", b"P:libssl3\nV:3.1.4-r5\nA:x86_64\no:openssl\n\nP:musl\nV:1.2.4-r2\n"),
)
PATCHED = tar_of(
    ("etc/motd", b"patched"),
    ("lib/apk/db/installed", b"P:libssl3\nV:3.1.6-r0\nA:x86_64\no:openssl\n\nP:musl\nV:1.2.4-r2\n"),
)


async def test_what_is_in_an_image_and_what_is_wrong_with_it(tmp_path: Path) -> None:
    hole = record("ALPINE-CVE-2024-5535", "Alpine:v3.19", "openssl", *since("0", "3.1.6-r0"))
    hole |= {"upstream": ["CVE-2024-5535"], "database_specific": {"severity": "HIGH"}}
    (tmp_path / "osv" / "Alpine").mkdir(parents=True)
    (tmp_path / "osv" / "Alpine" / "1.json").write_text(json.dumps(hole))
    (tmp_path / "ignored").write_text("CVE-2024-5535 # not reachable\r\n")
    async with box(image=False) as b:
        for name, layers in (("shop:1", [BASE]), ("shop:2", [BASE, PATCHED])):
            config = make_image(*layers, compress=False).config
            (tmp_path / "archive").write_bytes(docker_archive(config, layers, name))
            await b.swarmlet("image", "load", str(tmp_path / "archive"))

        document = json.loads((await b.swarmlet("image", "sbom", "shop:1")).stdout)
        assert {part["name"] for part in document["packages"]} == {"shop:1", "libssl3", "musl"}

        scan = ["image", "scan", "--db", str(tmp_path / "osv"), "--fail-on", "high"]
        found = await b.swarmlet(*scan, "shop:1", check=False)
        assert found.code == 1
        words = found.stdout.splitlines()[1].split()
        assert words == ["CVE-2024-5535", "high", "libssl3", "3.1.4-r5", "3.1.6-r0"]
        assert "1 is high or worse" in found.stderr
        ignoring = await b.swarmlet(*scan, "--ignore-file", str(tmp_path / "ignored"), "shop:1")
        assert "0 vulnerabilities, 1 ignored" in ignoring.stderr
        assert "0 vulnerabilities" in (await b.swarmlet(*scan, "shop:2")).stderr

        # Neither a finding without a severity passes, nor an image that old records say nothing of.
        del hole["database_specific"]
        (tmp_path / "osv" / "Alpine" / "1.json").write_text(json.dumps(hole))
        unrated = await b.swarmlet(*scan, "shop:1", check=False)
        assert (unrated.code, "1 has no severity" in unrated.stderr) == (1, True)
        hole["modified"] = "2013-01-02T00:00:00Z"
        (tmp_path / "osv" / "Alpine" / "1.json").write_text(json.dumps(hole))
        old = await b.swarmlet(*scan, "shop:2", check=False)
        assert old.code == 3
        assert "2 packages (2 not checked), 0 vulnerabilities; records of 2013-01-02" in old.stderr
        await b.swarmlet(*scan, "--allow-unchecked", "--allow-unrated", "shop:1")
        await b.swarmlet(*scan, "--max-age", "99999", "shop:2")

        files = await b.swarmlet("image", "diff", "shop:1", "shop:2")
        assert files.stdout == "A /etc/motd\nC /lib/apk/db/installed\n"
        packages = await b.swarmlet("image", "diff", "--packages", "shop:1", "shop:2")
        assert packages.stdout == "C libssl3 3.1.4-r5 -> 3.1.6-r0\n"


async def test_an_image_for_other_nodes_is_not_taken_for_this_hosts_own(tmp_path: Path) -> None:
    mine = make_image(tar_of(("a", b"amd64")))
    other = make_image(tar_of(("a", b"arm64")), architecture="arm64")
    index = make_index((other, "arm64"), (mine, "amd64"))
    blobs = {digest: data for digest, data in index.blobs.items() if digest not in mine.blobs}
    archive = oci_archive(replace(index, blobs=blobs), "pi:1", media_type=OCI_INDEX)
    (tmp_path / "archive").write_bytes(archive)
    async with box() as b:
        await b.swarmlet("image", "load", str(tmp_path / "archive"))
        shown = ("image", "inspect", "-f", "{{.Architecture}}", "pi:1")
        assert await b.out(*shown) == "arm64"
        said = await b.refused("create", "--pull", "never", "pi:1", "true")
        assert "No such image: pi:1 for this host, only for linux/arm64" in said
        for platform, code in (("linux/arm64", 0), ("linux/amd64", 1)):
            save = ("image", "save", "--platform", platform, "-o", str(tmp_path / "pi.tar"), "pi:1")
            assert (await b.swarmlet(*save, check=False)).code == code
