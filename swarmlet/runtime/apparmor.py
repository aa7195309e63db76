"""The default AppArmor profile of containers.

It forbids what Docker's default profile forbids (moby, profiles/apparmor): mounts, writing to what
is the host's in /proc and /sys, and signals and tracing between containers and other processes.
"""

from __future__ import annotations

import logging
import subprocess

import trio

from swarmlet.runtime.defaults import APPARMOR_PROFILE, UNCONFINED
from swarmlet.runtime.spec import ContainerSpec

logger = logging.getLogger(__name__)

NAME = APPARMOR_PROFILE
#: Seconds for loading the profile.
LOAD_TIMEOUT = 30.0
PROFILE = f"""
#include <tunables/global>

profile {NAME} flags=(attach_disconnected,mediate_deleted) {{
  #include <abstractions/base>

  network,
  capability,
  file,
  umount,

  signal (receive) peer=unconfined,
  signal (receive) peer=runc,
  signal (receive) peer=crun,
  signal (send,receive) peer={NAME},
  ptrace (trace,read,tracedby,readby) peer={NAME},

  deny mount,

  # Files directly in /proc, and everything below it but processes and sys.
  deny @{{PROC}}/* w,
  deny @{{PROC}}/{{[^1-9],[^1-9][^0-9],[^1-9s][^0-9y][^0-9s],[^1-9][^0-9][^0-9][^0-9/]*}}/** w,
  # Of /proc/sys only shared memory, and what a network namespace makes its own.
  deny @{{PROC}}/sys/[^kn]** w,
  deny @{{PROC}}/sys/kernel/{{?,??,[^s][^h][^m]**}} w,
  deny @{{PROC}}/sysrq-trigger rwklx,
  deny @{{PROC}}/kcore rwklx,

  # Of /sys only cgroups.
  deny /sys/[^f]*/** wklx,
  deny /sys/f[^s]*/** wklx,
  deny /sys/fs/[^c]*/** wklx,
  deny /sys/fs/c[^g]*/** wklx,
  deny /sys/fs/cg[^r]*/** wklx,
  deny /sys/firmware/** rwklx,
  deny /sys/devices/virtual/powercap/** rwklx,
  deny /sys/kernel/security/** rwklx,
}}
"""


def profile_of(spec: ContainerSpec, default: str, *, is_enabled: bool) -> str:
    """Return the profile that the container of *spec* gets.

    A host without AppArmor refuses one that names a profile, unless that is privileged anyway.
    """
    named = spec.process.apparmor
    if named and spec.writable_system and not is_enabled:
        return UNCONFINED
    return named or default


async def load() -> str:
    """Load the profile into the kernel and return its name; "" when that cannot be done here."""
    command = ["apparmor_parser", "--replace", "--skip-cache"]
    reason = f"it took more than {LOAD_TIMEOUT} s"
    with trio.move_on_after(LOAD_TIMEOUT):
        try:
            await trio.run_process(
                command, stdin=PROFILE.encode(), capture_stdout=True, capture_stderr=True
            )
            return NAME
        except FileNotFoundError:
            reason = "apparmor_parser is missing: apt install apparmor"
        except subprocess.CalledProcessError as failure:
            reason = failure.stderr.decode(errors="replace").strip() or str(failure)
        except OSError as failure:
            reason = str(failure)
    logger.warning("containers are not confined by AppArmor reason=%s", reason)
    return ""
