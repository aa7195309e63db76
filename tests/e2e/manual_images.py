"""A registry in the lab that serves the images of the manual under their names on Docker Hub.

Redis and Mosquitto are the real programs on top of busybox. nginx is busybox's web server.
"""

from __future__ import annotations

import json
import re
import subprocess
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from io import BytesIO
from pathlib import Path

from tests.images.busybox import busybox_rootfs
from tests.lab import Host, eventually

PORT = 5001
#: scripts/test installs them there.
PROGRAMS = Path(__file__).parents[2] / "build/examples"


@dataclass(frozen=True)
class Image:
    instructions: Sequence[str]
    #: Text files by their path in the image.
    files: Mapping[str, str] = field(default_factory=dict)
    #: Paths below PROGRAMS, which become the same paths below /usr.
    programs: Sequence[str] = ()


def _nginx(version: str) -> Image:
    files = {
        "bin/nginx": "#!/bin/sh\ntrap exit TERM\nhttpd -f -h /var/www &\nwait\n",
        "var/www/index.html": "<title>Welcome to nginx!</title>\n",
    }
    return Image(['CMD ["nginx"]', "EXPOSE 80", f"ENV NGINX_VERSION={version}"], files)


IMAGES = {
    "busybox:latest": Image(['CMD ["sh"]']),
    "nginx:1.28": _nginx("1.28"),
    "nginx:1.29": _nginx("1.29"),
    "redis:8": Image(
        ['CMD ["redis-server"]', "EXPOSE 6379", "WORKDIR /data", "VOLUME /data"],
        # Protected mode is off in the official image, too.
        {
            "usr/local/bin/redis-server": "#!/bin/sh\n"
            'exec /usr/bin/redis-server --protected-mode no "$@"\n'
        },
        ["bin/redis-server", "bin/redis-cli"],
    ),
    "eclipse-mosquitto:2": Image(
        ['ENTRYPOINT ["entrypoint"]', "EXPOSE 1883", "VOLUME /mosquitto/data"],
        {
            "etc/passwd": "root:x:0:0::/root:/bin/sh\nmosquitto:x:1883:1883::/:/bin/false\n",
            "bin/entrypoint": "#!/bin/sh\nmkdir -p /mosquitto\nchown -R mosquitto /mosquitto\n"
            'exec "$@"\n',
        },
        ["sbin/mosquitto", "bin/mosquitto_passwd", "bin/mosquitto_pub", "bin/mosquitto_sub"],
    ),
}


def mirror_options(host: Host) -> tuple[str, str]:
    """Return the options for daemons that are to pull from the registry on *host*."""
    return "--registry-mirror", f"http://{host.address}:{PORT}"


async def serve(host: Host, directory: Path, *names: str) -> None:
    """Start the registry on *host*, whose daemon pushes the images *names* and keeps none."""
    settings = directory / "registry.yml"
    storage = {"filesystem": {"rootdirectory": str(directory / "registry")}}
    http = {"addr": f":{PORT}"}
    settings.write_text(json.dumps({"version": "0.1", "storage": storage, "http": http}))
    await host.popen("docker-registry", "serve", str(settings))
    await eventually(lambda: host.run("curl", "--silent", "--fail", f"127.0.0.1:{PORT}/v2/"))
    for name in names:
        archive = _write_root(IMAGES[name], directory / "rootfs.tar")
        changes = [f"--change={instruction}" for instruction in IMAGES[name].instructions]
        pushed = f"localhost:{PORT}/library/{name}"
        await host.run("swarmlet", "image", "import", *changes, str(archive), pushed)
        await host.run("swarmlet", "push", pushed)
        await host.run("swarmlet", "image", "rm", pushed)


def _write_root(image: Image, path: Path) -> Path:
    contents = {name: text.encode() for name, text in image.files.items()}
    for name in image.programs:
        program = (PROGRAMS / name).resolve()
        contents[f"usr/{name}"] = program.read_bytes()
        needed = subprocess.run(["ldd", program], check=True, capture_output=True, text=True)
        for library in map(Path, re.findall(r"(/\S+) \(0x", needed.stdout)):
            # The programs look for their own libraries in ../lib.
            is_own = library.is_relative_to(PROGRAMS.resolve())
            place = f"usr/lib/{library.name}" if is_own else str(library.relative_to("/"))
            contents[place] = library.read_bytes()
    with tarfile.open(busybox_rootfs(path), "a") as archive:
        for name, content in contents.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, BytesIO(content))
    return path
