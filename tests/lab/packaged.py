"""Real packages, and lab hosts with a real systemd on which they can be installed."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

from swarmlet.cluster.state import SCHEMA
from tests.lab import systemd
from tests.lab.host import Host

ROOT = Path(__file__).parents[2]
SITE = "lib/python3.15/site-packages"
#: Where `swarmlet install` writes. A host gets these as overlays of its own.
WRITTEN = ("/opt", "/usr", "/etc")
#: The program of a package, where the lab's PATH has that of this tree first.
SWARMLET = "/usr/local/bin/swarmlet"
#: Code for a daemon: one that says that its settings are wrong, and one that never answers.
REFUSES, HANGS = "raise SystemExit(78)", "import signal; signal.pause()"


class Packages:
    """Unpacks the package of this tree in *folder*, and makes other versions of it there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.tree = folder / "tree"
        self.tree.mkdir(parents=True)
        options = "--quick", "--reuse", "--format=archive", f"--output={folder}"
        built = subprocess.check_output([ROOT / "scripts/package", *options], text=True).strip()
        subprocess.run(["tar", "-xf", built, "--strip-components=1", "-C", self.tree], check=True)
        self._daemon = (self.tree / SITE / "swarmlet/daemon/main.py").read_text()

    def become(self, version: str, *, level: int = SCHEMA, daemon: str = "") -> str:
        """Make the tree that of *version*, and return its program. *daemon* runs in its daemon."""
        source, manifest = self.tree / SITE / "swarmlet", self.tree / "MANIFEST.json"
        state = (source / "cluster/state.py").read_text()
        for name, text in {
            "_version.py": f"VERSION = {version!r}\n",
            "cluster/state.py": re.sub(r"(?m)^SCHEMA: .*", f"SCHEMA: Final = {level}", state),
            "daemon/main.py": f"{self._daemon}\n{daemon}\n",
        }.items():
            path = source / name
            path.write_text(text)
            for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):
                compiled.unlink()
        changed = json.loads(manifest.read_text()) | {"version": version, "level": level}
        manifest.write_text(json.dumps(changed))
        return str(self.tree / "bin/swarmlet")

    def archive(self, version: str, *, level: int = SCHEMA, daemon: str = "") -> str:
        self.become(version, level=level, daemon=daemon)
        target = self.folder / f"{version}.tar.zst"
        words = "tar", "-I", "zstd -1", "--sort=name", "-cf", target, "-C", self.folder, "tree"
        subprocess.run(words, check=True)
        return str(target)


async def cover(host: Host, *places: str) -> None:
    """Give *host* overlays of *places*, of which /etc is one. Their changes outlive a reboot."""
    for number, place in enumerate(places):
        upper, work = (host.folder / f"{name}{number}" for name in ("upper", "work"))
        for folder in (upper, work):
            folder.mkdir(exist_ok=True)
        options = f"lowerdir={place},upperdir={upper},workdir={work}"
        await host.run("mount", "-t", "overlay", "-o", options, "overlay", place)
    for own in (host.folder / "etc").iterdir():  # the overlay hides the lab's mounts of these
        host.outside(f"/etc/{own.name}").unlink(missing_ok=True)
        own.copy_into(host.outside("/etc"))


async def boot(host: Host) -> systemd.Systemd:
    """Start systemd in *host*, with the lab's settings for a daemon that is installed there."""
    await cover(host, *WRITTEN)
    settings = {
        "state-dir": str(host.state_dir),
        "cgroup-parent": f"{host.cgroup_parent}/containers",
        "advertise": host.address,
    }
    config = host.outside("/etc/swarmlet/swarmlet.toml")
    config.parent.mkdir(exist_ok=True)
    config.write_text("".join(f'{key} = "{value}"\n' for key, value in settings.items()))
    drop_in = host.folder / "units/swarmlet.service.d/lab.conf"
    drop_in.parent.mkdir(parents=True, exist_ok=True)
    drop_in.write_text(
        f"[Service]\nStandardOutput=append:{host.log}\nRestartSec=0.2\n"
        f"Environment=SWARMLET_BOARD_SERIAL_FILE={host.folder}/board\n"
    )
    return await systemd.boot(host)


def versions_on(host: Host) -> list[str]:
    return sorted(path.name for path in host.outside("/opt/swarmlet/versions").iterdir())
