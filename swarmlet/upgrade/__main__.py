"""One switch that the leader has asked for. The daemon starts it, and it outlives that daemon.

It inherits the installation's lock. Its order is JSON in the first argument.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from swarmlet.upgrade import trial
from swarmlet.upgrade.archive import unpack_untrusted
from swarmlet.upgrade.layout import CURRENT, PREVIOUS, Installation, UpgradeError, own_installation


def switch(installation: Installation, order: dict[str, Any]) -> None:
    """Raises UpgradeError, OSError."""
    version, daemon = order["version"], trial.Process(order["daemon"])
    if order["package"]:
        try:
            unpack_untrusted(Path(order["package"]), installation, version)
        except UpgradeError as exc:
            raise UpgradeError(f"the package was not unpacked: {exc}") from exc
    # After several upgrades of which none was finalized, the way back leads to before the first.
    if not installation.rollback_version:
        installation.point(PREVIOUS, installation.version_at(CURRENT))
    try:
        trial.switch(
            installation,
            version,
            Path(order["run_dir"]),
            restart=daemon.stop,
            timeout=order["timeout"],
            monitor=order["monitor"],
        )
    finally:
        if not installation.rollback_version:
            installation.finalize()
        installation.prune()


def main() -> None:
    order, installation, error = json.loads(sys.argv[1]), own_installation(), ""
    assert installation is not None
    try:
        switch(installation, order)
    except (UpgradeError, OSError) as exc:
        error = str(exc)
    outcome = f"failed: {error}" if error else "is complete"
    installation.note_attempt(order["attempt"], error)
    print(f"the switch to version {order['version']} {outcome}", file=sys.stderr)


if __name__ == "__main__":
    main()
