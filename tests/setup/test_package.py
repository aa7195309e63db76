"""The package: what is in it, and `swarmlet install` from it under a real systemd."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from swarmlet.model.versions import is_older
from swarmlet.upgrade.archive import read_manifest_untrusted
from tests.images.busybox import busybox_rootfs
from tests.lab import Lab, packaged, systemd
from tests.lab.packaged import REFUSES, ROOT, SWARMLET, Packages, versions_on

#: What must work in the pruned Python, and must be the host's.
PROBE = """
import acme.client, compression.zstd, google.protobuf, lzma, sqlite3, ssl, zoneinfo
import swarmlet.daemon.manager, swarmlet.daemon.membership, swarmlet.stack.compose.schema
print(ssl.get_default_verify_paths().capath, zoneinfo.TZPATH, zoneinfo.ZoneInfo("Europe/Oslo"))
"""
LOADED = "import swarmlet.addons.proxy.http2; print(open('/proc/self/maps').read())"
#: The program and the unit of an installation with pip in /opt/swarmlet.
AS_THE_MANUAL_SAYS = """
install -D "$1" /opt/swarmlet/bin/swarmlet
ln -sf /opt/swarmlet/bin/swarmlet /usr/local/bin/
"$1" install --no-start --name=till
sed -i "s|$1|/opt/swarmlet/bin/swarmlet|" /etc/systemd/system/swarmlet.service
systemctl daemon-reload
systemctl start swarmlet
"""
#: This machine's system as an image that has never booted, in the folder `root`.
MAKE_IMAGE = """
mkdir upper work root
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay root
mount -t proc proc root/proc; mount --bind /dev root/dev; mount -t tmpfs tmpfs root/run
mount -t tmpfs tmpfs root/var/tmp; rm -rf root/var/lib/swarmlet root/usr/sbin/policy-rc.d
cp ../../*.deb root/var/tmp/
"""
AS_IF_OLDER = "cd /opt/swarmlet; mv $(readlink current) versions/0.1; ln -sfn versions/0.1 current"


def test_versions_are_ordered_by_release_and_then_by_the_time_of_their_commit() -> None:
    ordered = ["0+unknown", "0.3.0.dev0+d1", "0.3.0.dev202701082120+gff", "0.3.0", "0.10.0.dev1"]
    for number, version in enumerate(ordered):
        assert [other for other in ordered if is_older(other, version)] == ordered[:number]
    assert not is_older("0.3.0.dev1+ga", "0.3.0.dev1+gb")


@pytest.mark.level4
def test_the_debian_package_has_all_that_a_host_needs(tmp_path: Path) -> None:
    def said(*words) -> str:
        return subprocess.check_output(words, text=True, env={"PATH": "/usr/bin"}, cwd="/")

    words = ROOT / "scripts/package", "--quick", "--reuse", "--format=deb", f"--output={tmp_path}"
    deb = Path(subprocess.check_output(words, text=True).strip())
    said("dpkg-deb", "--extract", deb, tmp_path)
    tree, version = tmp_path / "usr/lib/swarmlet", read_manifest_untrusted(deb).version
    assert said("dpkg-deb", "--field", deb, "Version").strip() == version.replace(".dev", "~dev")
    assert said(tree / "bin/swarmlet", "--version") == f"swarmlet {version}\n"
    assert "create" in said(tree / "bin/swarmlet-oci", "--help")
    files = set(tree.rglob("*"))
    probed = said(tree / "bin/python3", "-c", PROBE)
    assert probed == "/etc/ssl/certs ('/usr/share/zoneinfo',) Europe/Oslo\n"
    assert f"{tree}/lib/libnghttp2.so.14" in said(tree / "bin/python3", "-c", LOADED)
    assert set(tree.rglob("*")) == files, "all was compiled ahead"
    assert '"swarmlet service create"' in (tree / "share/man/man1/swarmlet.1").read_text()
    licenses = (tmp_path / "usr/share/doc/swarmlet/copyright").read_text()
    assert all(f"\n{name} " in licenses for name in ("python", "openssl", "libnghttp2", "trio"))


@pytest.mark.level5
@pytest.mark.costly
@pytest.mark.skipif(not systemd.PROGRAM.exists(), reason="no systemd on this machine")
async def test_packages_take_over_from_pip_and_from_each_other() -> None:
    async with Lab(1) as lab:
        [host] = lab.hosts
        packages = Packages(Path(lab.folder) / "packages")
        init = await packaged.boot(host)

        async def running() -> tuple[str, int]:
            server = (await host.api("GET", "/_ping")).headers["server"]
            container = json.loads((await host.api("GET", "/containers/db/json")).body)
            return server.split()[0].removeprefix("swarmlet/"), container["State"]["Pid"]

        by_pip = str(Path(sys.executable).with_name("swarmlet"))
        await init.run("sh", "-ec", AS_THE_MANUAL_SAYS, "sh", by_pip)
        tar = busybox_rootfs(Path(lab.folder) / "busybox.tar")
        await host.run("swarmlet", "image", "import", str(tar), "busybox")
        await host.run("swarmlet", "run", "-d", "--name=db", "busybox", "sleep", "999")
        _, pid = await running()

        await init.run(packages.become("1.0"), "install")
        assert await running() == ("1.0", pid)
        assert " till\n" in (await init.run(SWARMLET, "info")).stdout
        assert (await init.run(SWARMLET, "exec", "db", "echo", "hello")).stdout == "hello\n"
        await init.run("test", "-s", "/usr/local/share/bash-completion/completions/swarmlet")

        failed = await init.run(packages.become("1.1", daemon=REFUSES), "install", check=False)
        assert failed.code == 1
        assert "the new daemon ended" in failed.stderr
        assert "went back to 1.0" in failed.stderr
        assert await running() == ("1.0", pid)

        await init.run(packages.become("1.2"), "install")
        assert await running() == ("1.2", pid)
        assert "1.1" not in versions_on(host)
        older = await init.run(packages.become("1.0"), "install")
        assert "1.2 is newer" in older.stdout
        assert await running() == ("1.2", pid)

        await init.run(SWARMLET, "uninstall")
        await init.run(by_pip, "install", "--name=elsewhere")
        await init.run(SWARMLET, "install")
        said = await init.run(SWARMLET, "info", "--format={{.Name}} {{.ServerVersion}} {{.Images}}")
        assert said.stdout == "elsewhere 1.2 1\n"


@pytest.mark.level5
@pytest.mark.costly
@pytest.mark.skipif(not systemd.PROGRAM.exists(), reason="no systemd on this machine")
async def test_dpkg_enables_the_daemon_in_an_image_and_starts_it_only_where_it_may() -> None:
    async with Lab(1) as lab:
        [host] = lab.hosts
        options = "--quick", "--reuse", "--format=deb", f"--output={lab.folder}"
        deb = (
            await trio.run_process([ROOT / "scripts/package", *options], capture_stdout=True)
        ).stdout
        dpkg = f"dpkg --force-depends -i {deb.decode().strip()}"

        async def shell(script: str, *enter: str) -> str:
            return (await host.run(*enter, "sh", "-ec", script, within=400)).stdout

        image = host.folder / "image"
        await shell(f"mkdir {image}; mount -t tmpfs tmpfs {image}; cd {image}; {MAKE_IMAGE}")
        chroot = "chroot", str(image / "root")
        assert "enabled at boot" in await shell("dpkg --force-depends -i /var/tmp/*.deb", *chroot)
        assert await shell("systemctl is-enabled swarmlet", *chroot) == "enabled\n"
        await shell("test ! -e /var/lib/swarmlet; test ! -e /run/swarmlet", *chroot)
        await shell("dpkg -r swarmlet; ! ls /etc/systemd/system/*.wants/swarmlet.service", *chroot)
        await shell(f"umount -l {image}")

        await shell(f"cp -a /var/lib/dpkg {image}; mount --bind {image}/dpkg /var/lib/dpkg")
        await shell("mount -t tmpfs tmpfs /var/log")
        enter = (await packaged.boot(host)).enter()
        state = "; systemctl is-enabled swarmlet || true; systemctl is-active swarmlet || true"
        again = "/var/lib/dpkg/info/swarmlet.postinst configure 1.0"
        policy = "/usr/sbin/policy-rc.d"
        for script, wanted in [
            (f"echo 'exit 101' > {policy}; chmod +x {policy}; {dpkg}", "enabled inactive"),
            (f"rm {policy}; {again}", "enabled active"),
            (f"systemctl disable --now swarmlet; {AS_IF_OLDER}; {again}", "disabled inactive"),
            (f"ln -sf /dev/null /etc/systemd/system/swarmlet.service; {again}", "masked inactive"),
        ]:
            assert (await shell(script + state, *enter)).split()[-2:] == wanted.split()
        assert await shell("readlink /opt/swarmlet/current") != "versions/0.1\n"
