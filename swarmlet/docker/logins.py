"""This user's logins at registries, and which registry may see that of a service.

Kept where Docker's client keeps it, $DOCKER_CONFIG/config.json or ~/.docker/config.json, so that
one login serves both: in clear under "auths", or with a program (credsStore, credHelpers) that is
called docker-credential-NAME and speaks JSON on its standard streams.
"""

from __future__ import annotations

import base64
import fcntl
import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
lazy import subprocess

from swarmlet.files.durable import write_atomically
from swarmlet.files.textfiles import decode

#: Docker Hub's address among the logins.
HUB = "https://index.docker.io/v1/"
HUB_NAMES = ("", "docker.io", "index.docker.io", "registry-1.docker.io")
#: What a helper calls a user that stands for a token.
TOKEN_USER = "<token>"
HELPER_SECONDS = 30.0
#: How long a login waits for others that write the file.
TURN_SECONDS = 10.0
#: In the login of a service whose image has been at several registries: the one that it is for.
#: Docker's `serveraddress` will not do, since programs leave it out or write anything there.
GIVEN_FOR = "givenfor"


def registry_of(image: str) -> str:
    """The server, as logins name it, that *image* comes from (distribution's reading of names)."""
    first, slash, _ = image.partition("/")
    is_host = bool(slash) and ("." in first or ":" in first or first == "localhost")
    return server_name(first if is_host else "")


def server_name(address: str) -> str:
    """How logins name a server that a person writes as host[:port], with or without scheme."""
    host = (address.partition("://")[2] or address).partition("/")[0]
    return HUB if host in HUB_NAMES else host


def login_for(image: str, login: str, own: str) -> str:
    """Return *login* (X-Registry-Auth) if the registry of *image* may see it, else "".

    It is for the registry of its service's *own* image, unless it names another.
    """
    if login and registry_of(image) == _fields_of(login).get(GIVEN_FOR, registry_of(own)):
        return login
    return ""


def carry_login(login: str, old: str, new: str) -> str:
    """Return the *login* of a service with the image *old*, to be kept beside the image *new*.

    It stays one for the same registry, which a rollback needs.
    """
    if not login or registry_of(old) == registry_of(new):
        return login
    fields = {GIVEN_FOR: registry_of(old)} | _fields_of(login)
    return base64.urlsafe_b64encode(json.dumps(fields).encode()).decode()


def _fields_of(login: str) -> dict[str, Any]:
    try:
        fields = json.loads(base64.urlsafe_b64decode(f"{login}=="))
    except ValueError, RecursionError:
        return {}
    return fields if isinstance(fields, dict) else {}


class LoginError(Exception):
    """The logins cannot be read or written; the text says why."""


def config_folder() -> Path:
    """Where Docker's client keeps this user's settings. Raises LoginError."""
    try:
        return Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker")
    except RuntimeError:  # no HOME, and a user id that is not in /etc/passwd
        raise LoginError("this user has no home directory: set HOME or DOCKER_CONFIG") from None


class Logins:
    """The file of one user. Other things in it stay as they are."""

    def __init__(self, path: Path | None = None) -> None:
        self.path = path or config_folder() / "config.json"
        self._document = self._read()

    def find(self, server: str) -> dict[str, str] | None:
        """What a registry wants to see of this user; None without a login. Raises LoginError."""
        if helper := self._helper(server):
            found = _ask(helper, "get", server)
            if found is None:
                return None
            try:
                answer = json.loads(found)
                user, secret = str(answer["Username"]), str(answer["Secret"])
            except ValueError, KeyError, TypeError:
                raise LoginError(f"{helper}, which keeps the logins, answers nonsense") from None
            if user == TOKEN_USER:
                return {"identitytoken": secret, "serveraddress": server}
            return credentials(user, secret, server)
        entry = self._entries().get(self._key(server)) or {}
        if not isinstance(entry, dict):
            raise LoginError(f"{self.path}: the login to {server} is not a JSON object")
        if token := entry.get("identitytoken"):
            return {"identitytoken": token, "serveraddress": server}
        try:
            user, colon, password = base64.b64decode(entry.get("auth", "")).decode().partition(":")
        except ValueError:
            raise LoginError(f"{self.path}: the login to {server} is not in base64") from None
        return credentials(user, password, server) if colon else None

    def servers(self) -> list[str]:
        """The registries that this user has a login for."""
        keys = [*self._entries(), *(self._document.get("credHelpers") or {})]
        if store := self._document.get("credsStore"):
            with suppress(LoginError, ValueError, TypeError):  # not every such program has a list
                keys += json.loads(_ask(f"docker-credential-{store}", "list", "") or "{}")
        return sorted({server_name(str(key)) for key in keys})

    def find_all(self, warn: Callable[[str], object]) -> dict[str, dict[str, str]]:
        """The logins by their servers. One that cannot be had does not cost the others."""
        found, faults = {}, set()
        for server in self.servers():
            try:
                if (login := self.find(server)) is not None:
                    found[server] = login
            except LoginError as exc:
                faults.add(str(exc))
        for fault in sorted(faults):
            warn(fault)
        return found

    def proxies(self) -> dict[str, str]:
        """The variables for the proxies that the same file names, each in both cases."""
        proxies = self._document.get("proxies")
        named = proxies.get("default") if isinstance(proxies, dict) else None
        return {
            spelt: value
            for kind in ("http", "https", "ftp", "no", "all")
            if isinstance(named, dict) and isinstance(value := named.get(f"{kind}Proxy"), str)
            for spelt in (f"{kind}_proxy", f"{kind.upper()}_PROXY")
            if value
        }

    def detach_keys(self) -> str:
        """The keys that the same file names in place of ctrl-p,ctrl-q, unchecked."""
        return str(self._document.get("detachKeys") or "")

    def store(self, server: str, user: str, password: str) -> str:
        """Keep them; return where. Raises LoginError."""
        if helper := self._helper(server):
            given = {"ServerURL": server, "Username": user, "Secret": password}
            _ask(helper, "store", json.dumps(given))
            return helper
        auth = base64.b64encode(f"{user}:{password}".encode()).decode()
        with self._changing():
            self._document["auths"] = self._entries() | {self._key(server): {"auth": auth}}
        return str(self.path)

    def forget(self, server: str) -> bool:
        """Return whether there was a login. Raises LoginError."""
        if helper := self._helper(server):
            return _ask(helper, "erase", server) is not None
        if self._key(server) not in self._entries():
            return False
        with self._changing():
            return self._entries().pop(self._key(server), None) is not None

    def _entries(self) -> dict[str, Any]:
        return self._document.get("auths") or {}

    def _key(self, server: str) -> str:
        """The key of *server*'s login. Older clients wrote its address, "https://HOST/v1/"."""
        entries = self._entries()
        alike = (key for key in entries if server_name(key) == server)
        return server if server in entries else next(alike, server)

    def _helper(self, server: str) -> str:
        name = (self._document.get("credHelpers") or {}).get(server)
        name = name or self._document.get("credsStore", "")
        return f"docker-credential-{name}" if name else ""

    def _read(self) -> dict[str, Any]:
        try:
            document = json.loads(decode(self.path.read_bytes()).strip() or "{}")
            if not isinstance(document, dict):
                raise ValueError("it does not hold a JSON object")
            for name in ("auths", "credHelpers"):
                if not isinstance(document.get(name) or {}, dict):
                    raise ValueError(f"{name} is not a JSON object")
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as exc:
            raise LoginError(f"{self.path} cannot be read: {exc}") from None
        return document

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Read the file again, and write it after the block: other jobs may log in meanwhile.

        As with Docker, a link stays a link, and the file keeps its owner under sudo.
        """
        try:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path = Path(os.path.realpath(self.path))
            with _in_turn(path.parent):
                self._document = self._read()
                yield
                before = path.stat() if path.exists() else None
                write_atomically(path, json.dumps(self._document, indent="\t").encode())
                if before is not None and os.geteuid() == 0:
                    with suppress(OSError):  # a file system without owners
                        os.chown(path, before.st_uid, before.st_gid)
        except OSError as exc:
            raise LoginError(f"{self.path} cannot be written: {exc.strerror}") from None


@contextmanager
def _in_turn(folder: Path) -> Iterator[None]:
    """Hold the lock of *folder*, unless it has none or stays taken: our caller may have it."""
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        until = time.monotonic() + TURN_SECONDS
        with suppress(OSError):
            while time.monotonic() < until:
                try:
                    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    time.sleep(0.02)  # noqa: TID251 (only the command line logs in)
        yield
    finally:
        os.close(fd)


def credentials(user: str, password: str, server: str) -> dict[str, str]:
    return {"username": user, "password": password, "serveraddress": server}


def _ask(helper: str, verb: str, given: str) -> str | None:
    """Return what *helper* says, None if it knows no such login. Raises LoginError."""
    try:
        done = subprocess.run(  # noqa: TID251 (only the command line calls it)
            [helper, verb], input=given, capture_output=True, text=True, timeout=HELPER_SECONDS
        )
    except FileNotFoundError:
        raise LoginError(
            f"{helper}, which keeps the logins, is not installed; install it, or take credsStore"
            " and credHelpers out of Docker's config.json"
        ) from None
    except (OSError, subprocess.TimeoutExpired) as exc:
        raise LoginError(f"{helper}, which keeps the logins, cannot be asked: {exc}") from None
    if done.returncode == 0:
        return done.stdout
    said = (done.stdout or done.stderr).strip()
    if "credentials not found" in said:
        return None
    raise LoginError(f"{helper}, which keeps the logins, failed: {said}")
