"""The user's named daemons: a file for each in ~/.config/swarmlet/contexts, readable by no other.

A context is {"Host": ...}, and for https also a "Token", and a "CA" or a "Fingerprint".
"""

from __future__ import annotations

import os
lazy import json
lazy import re
lazy import ssl
lazy from pathlib import Path

from swarmlet.client.sync import ClientError
lazy from swarmlet.files.bounded import read_file
lazy from swarmlet.files.durable import write_atomically
lazy from swarmlet.files.textfiles import certificates

#: The context of this machine's daemon, which has no file.
DEFAULT = "default"
_NAME = r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"


def _config_folder() -> str:
    return f"{os.environ.get('XDG_CONFIG_HOME') or os.path.expanduser('~/.config')}/swarmlet"


def current() -> str:
    """Every command asks this, so it loads nothing."""
    if name := os.environ.get("SWARMLET_CONTEXT"):
        return name
    try:
        with open(f"{_config_folder()}/current-context", "rb") as file:
            return file.read(256).decode(errors="replace").strip() or DEFAULT
    except OSError:
        return DEFAULT


def _folder() -> Path:
    return Path(_config_folder(), "contexts")


def _path_of(name: str) -> Path:
    if not re.fullmatch(_NAME, name):
        raise ClientError(
            f"{name[:70]!r} is not a name of a context: use letters, digits and . _ -"
        )
    return _folder() / f"{name}.json"


def names() -> list[str]:
    return sorted(path.stem for path in _folder().glob("*.json") if re.fullmatch(_NAME, path.stem))


def exists(name: str) -> bool:
    return name == DEFAULT or _path_of(name).exists()


def load(name: str) -> dict[str, str]:
    """Raises ClientError."""
    path = _path_of(name)
    try:
        context = json.loads(path.read_bytes())
        if context["Host"] and all(isinstance(value, str) for value in context.values()):
            return dict(context)
    except FileNotFoundError:
        raise ClientError(f"there is no context {name}; `swarmlet context ls` lists them") from None
    except OSError as exc:
        raise ClientError(f"{path}: {exc.strerror}") from None
    except ValueError, LookupError, TypeError:
        pass
    raise ClientError(f"{path} is damaged; run `swarmlet context rm {name}`, and add it again")


def save(name: str, context: dict[str, str]) -> None:
    _write(_path_of(name), json.dumps(context, indent=2))


def remove(name: str) -> None:
    try:
        _path_of(name).unlink()
    except FileNotFoundError:
        raise ClientError(f"there is no context {name}; `swarmlet context ls` lists them") from None
    except OSError as exc:
        raise ClientError(f"{exc.filename}: {exc.strerror}") from None


def use(name: str) -> None:
    _write(Path(_config_folder(), "current-context"), name)


def _write(path: Path, text: str) -> None:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomically(path, f"{text}\n".encode())
    except OSError as exc:
        raise ClientError(f"{exc.filename or path}: {exc.strerror}") from None


def read_authority(path: str) -> str:
    """Return the certificates in the file at *path*, as PEM. Raises ClientError."""
    try:
        found = certificates(read_file(path))
    except OSError as exc:
        raise ClientError(f"{path}: {exc.strerror or exc}") from None
    text = found if isinstance(found, str) else ssl.DER_cert_to_PEM_cert(found)
    if "BEGIN CERTIFICATE" not in text:  # without a CA, those of this machine would be trusted
        raise ClientError(f"{path} has no certificate; `swarmlet dashboard ca` prints a site's")
    return text


def credentials_from_environment() -> dict[str, str]:
    """For an https address that --host or SWARMLET_HOST gives. Raises ClientError."""
    if not (token := os.environ.get("SWARMLET_TOKEN", "").strip()):
        raise ClientError(
            "an https address needs an API token: set SWARMLET_TOKEN, or use `swarmlet context add`"
        )
    path = os.environ.get("SWARMLET_CA_FILE")
    return {
        "Token": token,
        "CA": read_authority(path) if path else "",
        "Fingerprint": os.environ.get("SWARMLET_FINGERPRINT", ""),
    }
