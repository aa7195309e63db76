"""Level 6: volumes that are folders of a server, NFS and CIFS, by a kernel that has both.

`scripts/vm --stories` makes the images and runs this. The servers are in the machine as well, on
its loopback: the kernel's own for NFS, and Samba.
"""

from __future__ import annotations

import os
from functools import partial

import pytest

from tests.lab import eventually
from tests.lab.machine import IMAGES, MACHINE, Machine
from tests.test_machine import IMPORT, TIMEOUT, tell

pytestmark = [
    pytest.mark.level6,
    pytest.mark.skipif(not (IMAGES / "tree.sqfs").exists(), reason="no images: scripts/vm"),
    pytest.mark.skipif(os.uname().machine != MACHINE, reason="no servers in that machine"),
]
#: One folder with the file `old`, exported and shared; and an address that takes connections and
#: never says a word. A new NFS server lets nobody open files for its grace time.
SERVE = r"""
mkdir -p /var/tmp/served
echo kept > /var/tmp/served/old
chmod 777 /var/tmp/served
echo '127.0.0.1 nas.lan' >> /etc/hosts
mount -t nfsd nfsd /proc/fs/nfsd
echo 10 > /proc/fs/nfsd/nfsv4gracetime
exportfs -i -o rw,no_root_squash,insecure,fsid=0 127.0.0.1:/var/tmp/served
rpc.mountd --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 --nfs-version 4 --host 127.0.0.1 2
printf '%s\n' '[global]' 'interfaces = lo' 'bind interfaces only = yes' 'disable netbios = yes' \
  '[data]' 'path = /var/tmp/served' 'read only = no' 'force user = root' > /etc/samba/smb.conf
useradd site
printf 'se,cret\nse,cret\n' | smbpasswd -s -a site
smbd --daemon
python3 -c '
import socket, time
server = socket.create_server(("127.0.0.9", 2049))
time.sleep(1e6)' > /dev/null 2>&1 &
"""
MOUNT_BOTH = r"""
useradd host
printf 'plain\nplain\n' | smbpasswd -s -a host
mkdir /mnt/nfs /mnt/cifs
mount -t nfs -o vers=4 nas.lan:/ /mnt/nfs
mount -t cifs -o username=host,password=plain //127.0.0.1/data /mnt/cifs
"""
MOUNT_SQUASHED = r"""
install -d -o 1234 -g 1234 -m 700 /var/tmp/served/own
exportfs -i -o rw,root_squash,insecure,fsid=0 127.0.0.1:/var/tmp/served
mount -t nfs -o vers=4 nas.lan:/ /mnt/nfs
"""
COPIES = r"""
for name in filled restored; do
  mkdir /var/tmp/served/$name
  docker volume create -o type=nfs -o device=:/$name -o o=addr=nas.lan,nfsvers=4 $name
done
docker create --name resting -v filled:/etc -v cifs:/ro:ro busybox true
docker cp resting:/ro/old /var/tmp/old
docker cp /var/tmp/old resting:/etc/copied
swarmlet volume backup filled --output - | swarmlet volume restore restored -
"""
CREATE = ("volume", "create", "--driver", "local")
NFS = ("--opt", "type=nfs", "--opt", "device=:/", "--opt")
CIFS = ("--opt", "type=cifs", "--opt", "device=//nas.lan/data", "--opt")
#: As Docker's manual has it for services.
MOUNT = (
    "type=volume,source=manual,target=/d,volume-driver=local,volume-opt=type=nfs,"
    'volume-opt=device=nas.lan:/,"volume-opt=o=addr=nas.lan,vers=4,soft,timeo=180,bg,tcp,rw"'
)


async def test_a_volume_is_a_folder_of_a_server() -> None:
    async with Machine(told=tell) as machine:

        async def run(*words: str) -> str:
            socket = "DOCKER_HOST=unix:///run/swarmlet/swarmlet.sock"
            return (await machine.run("env", socket, *words, within=TIMEOUT)).stdout

        async def refused(*words: str) -> str:
            return await run("sh", "-c", 'if "$@" 2>&1; then exit 9; fi', "sh", *words)

        await run("bash", "-ec", SERVE)
        await run("swarmlet", "install", "--advertise", "127.0.0.1")
        await run("python3", "-c", IMPORT)
        await run("swarmlet", "init")

        # What one wrote the other reads, by either client.
        await run("swarmlet", *CREATE, *NFS, "o=addr=nas.lan,rw,nfsvers=4", "nfs")
        await run("docker", *CREATE, *CIFS, "o=username=site,password=se,,cret", "cifs")
        both = ("run", "--rm", "-v", "nfs:/nfs", "-v", "cifs:/cifs", "busybox", "sh", "-c")
        said = await run("docker", *both, "cat /nfs/old; echo new > /cifs/new; cat /nfs/new")
        assert said.split() == ["kept", "new"]
        script = "cat /d/old; sleep 1000"
        web = ("service", "create", "--name=web", "--detach", "--stop-grace-period=1s")
        await run("docker", *web, "--mount", MOUNT, "busybox", "sh", "-c", script)
        logs = ("docker", "service", "logs", "--raw", "web")
        await eventually(lambda: run(*logs), until=lambda said: "kept" in said, within=TIMEOUT)

        # A server's folder is filled from the image, copied to and from, saved and restored.
        await run("sh", "-ec", COPIES)
        assert await run("cat", "/var/tmp/served/restored/copied") == "kept\n"
        assert "root:" in await run("cat", "/var/tmp/served/restored/passwd")
        assert "read-only" in await refused("docker", "cp", "/var/tmp/old", "resting:/ro/no")
        await run("docker", "rm", "resting")

        # Folders and files of what the host itself has mounted can be bound, also read-only.
        await run("sh", "-ec", MOUNT_BOTH)
        for kind in ("nfs", "cifs"):
            folder = f"/mnt/{kind}"
            binds = ("-v", f"{folder}:/rw", "-v", f"{folder}:/ro:ro", "-v", f"{folder}/old:/file")
            script = f"cat /file; echo bound > /rw/{kind}; cat /ro/{kind}; ! touch /ro/no 2>&1"
            said = await run("docker", "run", "--rm", *binds, "busybox", "sh", "-ec", script)
            assert said.splitlines() == ["kept", "bound", "touch: /ro/no: Read-only file system"]
            await run("umount", folder)

        # A task writes there, too. As most servers are set up, root is nobody on them.
        await run("sh", "-ec", MOUNT_SQUASHED)
        for name, user, source in (("root", "0", ""), ("own", "1234", "/own")):
            options = f"--name={name}", f"--user={user}", "--detach", "--stop-signal=KILL"
            bind = "--mount", f"type=bind,source=/mnt/nfs{source},target=/d", "--workdir=/d"
            script = f"touch {name}; stat -c %u {name}; sleep 1000"
            await run("docker", "service", "create", *options, *bind, "busybox", "sh", "-c", script)
            said = await eventually(partial(run, *logs[:-1], name), within=TIMEOUT, until=bool)
            assert said.split() == ["65534" if name == "root" else user]
            await run("docker", "service", "rm", name)
        await run("umount", "--lazy", "/mnt/nfs")

        # A server that says nothing holds up who needs it, and nobody else.
        await run("docker", *CREATE, *NFS, "o=addr=127.0.0.9,nfsvers=4", "silent")
        await run(
            "sh", "-c", "docker run --name=waits -v silent:/d busybox true > /tmp/waits 2>&1 &"
        )
        await eventually(lambda: run("pgrep", "-f", "mounthelper"), within=TIMEOUT)
        assert await run("docker", *both, "cat /nfs/old") == "kept\n"
        await run("docker", "rm", "-f", "waits")
        await run("docker", "volume", "rm", "silent")

        # Each fails alone, with its reason, and without its password.
        await run("docker", *CREATE, *CIFS, "o=username=site,password=not-his", "wrong")
        said = await refused("docker", "run", "--name=guest", "-v", "wrong:/d", "busybox", "true")
        assert "volume wrong (cifs) cannot be mounted: Permission denied" in said
        await run("docker", *CREATE, *NFS, "o=addr=nosuch.lan,nfsvers=4", "lost")
        said += await refused("docker", "run", "-v", "lost:/d", "busybox", "true")
        assert "its server has no address" in said
        await run("docker", *CREATE, *NFS, "o=addr=nas.lan", "old")
        said += await refused("docker", "run", "-v", "old:/d", "busybox", "true")
        assert "without nfsvers= in its options the kernel asks for version 3" in said
        share = "volume-opt=device=//nas.lan/data,volume-opt=type=cifs"
        share += ',"volume-opt=o=username=site,password=not-his"'
        mount = f"type=volume,source=refused,target=/d,{share}"
        bad = ("service", "create", "--name=bad", "--detach", "--mount", mount)
        await run("docker", *bad, "busybox", "true")
        said += await eventually(
            lambda: run("docker", "service", "ps", "--no-trunc", "bad"),
            until=lambda said: "(cifs) cannot be mounted: Permission denied" in said,
            within=TIMEOUT,
        )

        # One that goes away takes nobody along, and who used it can be removed.
        reads = ("run", "--detach", "--name=reads", "-v", "nfs:/d", "busybox", "sh", "-c")
        await run("docker", *reads, "while :; do echo more >> /d/log; done")
        await run("rpc.nfsd", "0")
        await run("docker", "rm", "-f", "reads")
        assert await run("docker", "run", "--rm", "busybox", "echo", "lives") == "lives\n"
        await run("docker", "volume", "rm", "nfs")

        said += await run("journalctl", "--no-pager", "-u", "swarmlet")
        assert "not-his" not in said
