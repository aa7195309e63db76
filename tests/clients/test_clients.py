"""What others wrote for Docker, at our socket: each script here has the whole range of a client.

They are installed by scripts/test, in an environment of their own: build/clients.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.clients.groups import TIMEOUT
from tests.e2e.test_private_registry import configure_registry
from tests.engine.box import box
from tests.seeds import IS_LONG

ROOT = Path(__file__).parents[2]
HERE, CLIENTS = ROOT / "tests/clients", ROOT / "build/clients"
PROGRAMS = CLIENTS / "bin"

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(not CLIENTS.exists(), reason="scripts/test installs the clients"),
]

COMMANDS = {
    "docker_py": (PROGRAMS / "python", "-m", "tests.clients.docker_py"),
    "others": (PROGRAMS / "python", "-m", "tests.clients.others"),
    "whales": (PROGRAMS / "python", "-m", "tests.clients.whales"),
    "node": (PROGRAMS / "node", HERE / "node_clients.js"),
    "discovery": (PROGRAMS / "python", "-m", "tests.clients.discovery"),
    "lazydocker": (PROGRAMS / "python", "-m", "tests.clients.lazy"),
    "imitations": (PROGRAMS / "python", "-m", "tests.clients.imitations"),
    # The one in PATH, the distribution's, which may be years older, and the newest.
    "docker": ("sh", HERE / "docker_cli.sh", "docker"),
    "older_docker": ("sh", HERE / "docker_cli.sh", PROGRAMS / "docker"),
    "newer_docker": ("sh", HERE / "docker_cli.sh", CLIENTS / "forge/bin/docker"),
    "older_buildkit": ("sh", HERE / "buildkit.sh", PROGRAMS / "docker"),
    "newer_buildx": ("sh", HERE / "buildx.sh", CLIENTS / "forge/bin"),
    "skopeo": ("sh", HERE / "skopeo.sh"),
    "terraform": ("sh", HERE / "terraform.sh", CLIENTS / "forge"),
    "ansible": (PROGRAMS / "ansible-playbook", HERE / "playbook.yml"),
}
if IS_LONG:  # each call of a module takes more than a second
    COMMANDS["all_of_ansible"] = (PROGRAMS / "ansible-playbook", HERE / "modules.yml")


@pytest.mark.parametrize("client", COMMANDS)
async def test_client(client: str) -> None:
    async with box() as b:
        if client == "older_buildkit":
            version = await b.host.run(str(PROGRAMS / "docker"), "--version")
            if "version 20." not in version.stdout:
                pytest.skip("the distribution's client leaves BuildKit to buildx")
        variables = {
            "DOCKER_HOST": f"unix://{b.host.run_dir}/swarmlet.sock",
            "HOME": b.lab.folder,
            "PATH": f"{os.environ['PATH']}:{PROGRAMS}",
            "PYTHONPATH": ROOT,
            "NODE_PATH": CLIENTS / "node_modules",
            "TESTCONTAINERS_RYUK_DISABLED": "true",
            "DOCKER_TIMEOUT": TIMEOUT,
            "ANSIBLE_COLLECTIONS_PATH": CLIENTS,
            "ANSIBLE_HOME": f"{b.lab.folder}/ansible",
            "ANSIBLE_PIPELINING": "1",
            "ANSIBLE_PYTHON_INTERPRETER": PROGRAMS / "python",
            "LC_ALL": "C.UTF-8",
        }
        if client == "whales":  # it drives a docker client, and an old one lacks its flags
            variables["PATH"] = f"{CLIENTS / 'forge/bin'}:{variables['PATH']}"
        if client in ("all_of_ansible", "whales"):
            (b.lab.folder / ".docker").mkdir()
            (b.lab.folder / ".docker/cli-plugins").symlink_to(ROOT / "build/plugins")
        if client in ("docker_py", "all_of_ansible") and shutil.which("docker-registry"):
            variables["REGISTRY"] = address = "127.0.0.1:5001"
            settings = configure_registry(address, Path(b.lab.folder) / "registry")
            await b.host.popen("docker-registry", "serve", settings)
        words = [*(f"{name}={value}" for name, value in variables.items()), *COMMANDS[client]]
        within = 1800 if client == "all_of_ansible" else 300
        done = await b.host.run("env", *map(str, words), check=False, within=within)
        assert done.code == 0, f"{done.stdout}\n{done.stderr}"
