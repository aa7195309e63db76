"""The passwords of this host's registry, mirror and function gateway.

They are derived from one random seed in the state directory, so that a `docker login` or
`faas-cli login` stays valid across reboots, and none of them reveals another.
"""

from __future__ import annotations

import base64
import hashlib
import json
import logging
import os
from contextlib import suppress
from pathlib import Path

from swarmlet.docker.localauth import GATEWAY_PASSWORD, REGISTRY_AUTH
from swarmlet.files.durable import write_atomically
from swarmlet.http.listeners import open_to_group
from swarmlet.images.policy import MIRROR_HOST, OWN_USER, own_hosts

logger = logging.getLogger(__name__)

SEED = "local/password-seed"
SEED_BYTES = 32
FILE_MODE = 0o640


class Passwords:
    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / SEED
        self._seed = os.urandom(SEED_BYTES)

    def of(self, purpose: str) -> str:
        return hashlib.blake2s(purpose.encode(), key=self._seed, digest_size=20).hexdigest()

    def publish(self, run_dir: Path, registry_port: int) -> None:
        """Load the seed or store a new one, and write the files that the socket's group reads.

        A disk that refuses does not stop the daemon, and opens nothing to anybody.
        """
        try:
            self._load_or_store_seed()
        except OSError as exc:
            logger.warning("local passwords will change at the next start reason=%s", exc)
        logins = dict.fromkeys(own_hosts(registry_port), self._login("registry"))
        logins[f"{MIRROR_HOST}:{registry_port}"] = self._login("mirror")
        files = {
            REGISTRY_AUTH: json.dumps({"auths": logins if registry_port else {}}, indent=2),
            GATEWAY_PASSWORD: self.of("gateway"),
        }
        for name, text in files.items():
            try:
                write_atomically(run_dir / name, f"{text}\n".encode(), sync=False)
                open_to_group(run_dir / name, FILE_MODE)
            except OSError as exc:
                logger.warning("password not written file=%s reason=%s", run_dir / name, exc)

    def _load_or_store_seed(self) -> None:
        with suppress(FileNotFoundError):
            # After a power cut a file can be short or full of zeros.
            if len(stored := self._path.read_bytes()) == SEED_BYTES and any(stored):
                self._seed = stored
                return
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        write_atomically(self._path, self._seed)

    def _login(self, purpose: str) -> dict[str, str]:
        password = self.of(purpose)
        auth = base64.b64encode(f"{OWN_USER}:{password}".encode()).decode()
        return {"auth": auth, "username": OWN_USER, "password": password}
