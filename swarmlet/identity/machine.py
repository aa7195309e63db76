"""The machine key: a key that is of no use on a disk that has left its machine.

Sync. The key is random, and its file holds it encrypted in one of two ways:

    tpm      by the machine's TPM 2.0, through systemd-creds(1). It is not bound to what was
             booted, so that an update of the firmware or the kernel costs a node no secrets.
    board    by a key derived from the serial numbers that the firmware gives to the kernel. These
             are short, so the derivation is scrypt. A machine without any has an empty identity,
             and then the file protects nothing.

Nothing is done before the first secret is stored or read: a TPM can take seconds.
"""

from __future__ import annotations

import logging
import os
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from swarmlet.files.durable import write_atomically
from swarmlet.identity.sealing import BadSeal, Seal, derive_key, new_key, open_untrusted, seal

logger = logging.getLogger(__name__)

#: Where the kernel shows what identifies a board: SMBIOS on PCs and virtual machines, the device
#: tree or the SoC's own number on others.
SERIALS = (
    "/sys/class/dmi/id/product_uuid",
    "/sys/class/dmi/id/board_serial",
    "/sys/firmware/devicetree/base/serial-number",
    "/sys/devices/soc0/serial_number",
)
#: Names one more such file, for a board that has its number elsewhere, such as in an EEPROM.
SERIAL_VARIABLE = "SWARMLET_BOARD_SERIAL_FILE"
TPM_DEVICE = Path("/dev/tpmrm0")
TPM_SECONDS = 30.0
SALT_BYTES = 16
_TPM, _BOARD = b"tpm\n", b"board\n"
_CONTEXT = b"swarmlet machine key"


class MachineSeal:
    """Seals with the machine key in the file *path* and the node's *storage_key* together."""

    def __init__(self, path: Path, storage_key: bytes) -> None:
        self._path = path
        self._storage_key = storage_key
        self._seal: Seal | None = None
        self._is_read = False

    def seal(self, plaintext: bytes, context: bytes) -> bytes:
        """A key of another machine is replaced by a new one. Raises OSError."""
        if (found := self._read()) is None:
            key = new_machine_key(self._path)
            found = self._seal = Seal(derive_key(self._storage_key, key))
        return found.seal(plaintext, context)

    def open_untrusted(self, sealed: bytes, context: bytes) -> bytes:
        """Raises BadSeal, also for what was sealed on another machine."""
        if (found := self._read()) is None:
            raise BadSeal("sealed on another machine")
        return found.open_untrusted(sealed, context)

    def _read(self) -> Seal | None:
        if not self._is_read and (key := read_machine_key(self._path)) is not None:
            self._seal = Seal(derive_key(self._storage_key, key))
        self._is_read = True
        return self._seal


def new_machine_key(path: Path) -> bytes:
    """Make a key, and store it in *path* so that only this machine reads it. Raises OSError."""
    key = new_key()
    write_atomically(path, _wrap(key))
    return key


def read_machine_key(path: Path) -> bytes | None:
    """Return the key in *path*; None if there is none, or it is another machine's."""
    try:
        stored = path.read_bytes()
        key = _unwrap(stored)
    except FileNotFoundError:
        return None
    except (OSError, BadSeal) as exc:
        logger.warning("stored key does not open on this machine file=%s reason=%s", path, exc)
        return None
    if not stored.startswith(_TPM) and has_tpm():  # it was switched on, or installed, since
        with suppress(OSError):
            write_atomically(path, _wrap_by_tpm(key))
    return key


def has_tpm() -> bool:
    """SYSTEMD_TPM2_DEVICE is how systemd is told of another TPM than the kernel's."""
    is_there = TPM_DEVICE.exists() or "SYSTEMD_TPM2_DEVICE" in os.environ
    return is_there and shutil.which("systemd-creds") is not None


def board_identity() -> bytes:
    """Return the board's serial numbers; empty if it shows none."""
    found = []
    for path in filter(None, (*SERIALS, os.environ.get(SERIAL_VARIABLE))):
        with suppress(OSError):
            found.append(Path(path).read_bytes().strip(b"\0 \n"))
    return b"\n".join(filter(None, found))


def _wrap(key: bytes) -> bytes:
    if has_tpm():
        try:
            return _wrap_by_tpm(key)
        except OSError as exc:
            logger.warning("secrets are sealed to the board, not the TPM reason=%s", exc)
    if not board_identity():
        logger.warning("secrets are not sealed to this machine: it has no TPM and no serial number")
    salt = os.urandom(SALT_BYTES)
    return _BOARD + salt + seal(_board_key(salt), key, _CONTEXT)


def _wrap_by_tpm(key: bytes) -> bytes:
    """Raises OSError."""
    try:
        return _wrap_checked(key, pcrs="")
    except OSError:
        # systemd 252 cannot decrypt what is bound to no PCR. No boot measures anything into 16.
        return _wrap_checked(key, pcrs="16")


def _wrap_checked(key: bytes, pcrs: str) -> bytes:
    stored = _TPM + _systemd_creds(key, "--with-key=tpm2", f"--tpm2-pcrs={pcrs}", "encrypt")
    _unwrap(stored)  # better to fail now than after a reboot without a manager
    return stored


def _unwrap(stored: bytes) -> bytes:
    if stored.startswith(_TPM):
        return _systemd_creds(stored.removeprefix(_TPM), "decrypt")
    rest = stored.removeprefix(_BOARD)
    return open_untrusted(_board_key(rest[:SALT_BYTES]), rest[SALT_BYTES:], _CONTEXT)


def _board_key(salt: bytes) -> bytes:
    return Scrypt(salt=salt, length=32, n=2**14, r=8, p=1).derive(board_identity())


def _systemd_creds(data: bytes, *words: str) -> bytes:
    """Raises OSError."""
    try:
        return subprocess.check_output(
            ["systemd-creds", "--name=swarmlet", *words, "-", "-"],
            input=data,
            stderr=subprocess.PIPE,
            timeout=TPM_SECONDS,
        )
    except subprocess.SubprocessError as exc:
        said = getattr(exc, "stderr", None) or b"no answer"
        raise OSError(f"systemd-creds: {said.decode(errors='replace').strip()}") from None
