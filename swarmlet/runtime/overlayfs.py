"""The options of every overlay that is mounted here.

Some kernels are built, or told by /sys/module/overlay/parameters, to keep only what differs of a
file whose mode changed (metacopy), and only the way to a directory that was renamed (redirect_dir).
A writable layer is then worth nothing without the very layers that it was written on, and `commit`,
`diff` and `export` would show empty files. So both are always off, whatever the kernel's defaults.
"""

from __future__ import annotations

import errno
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence


#: "index" as well: with it a layer that a container writes to cannot be read beside it.
WHOLE = "index=off,metacopy=off,redirect_dir=off"
#: In a user namespace: "off" may mean "follow those that are there", which is refused there.
WHOLE_OF_USERS = "index=off,metacopy=off,redirect_dir=nofollow"
#: In the work directory after a mount with "volatile" (overlayfs.rst), which refuses the next one:
#: a power cut may have damaged the layer. But after one no such layer is used again.
VOLATILE_MARK = "work/incompat"
#: For layers that were written with the kernel's own defaults; such a mount writes the same.
AS_BEGUN = "index=off,metacopy=on,redirect_dir=on"
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def mount_options(
    layers: Sequence[str],
    upper: str = "",
    work: str = "",
    *,
    user_xattrs: bool = False,
    volatile: bool = False,
    whole: bool = True,
) -> str:
    """Return the data for mount(2): *layers*, topmost first, under *upper* if there is one.

    *user_xattrs*: the marks are in user.overlay.*, as in a user namespace they must be.
    *volatile*: nothing in *upper* need outlive a power cut, so it is never synced to the disk.
    Not *whole*: as releases before 1.0.0 did where the kernel's defaults are on.

    Raises OSError for more than a page: the kernel would cut them, and mount some layers only.
    """
    options = [f"lowerdir={':'.join(layers)}"]
    if upper:
        options += [f"upperdir={upper}", f"workdir={work}"]
    options += ["userxattr", WHOLE_OF_USERS] if user_xattrs else [WHOLE if whole else AS_BEGUN]
    data = ",".join([*options, "volatile"] if volatile else options)
    if len(data) >= PAGE_BYTES:
        raise OSError(errno.E2BIG, f"{len(layers)} layers are more than can be mounted together")
    return data


def completed(options: str) -> str:
    """Return another program's *options* of an overlay with both off, unless they speak of them."""
    words = [option.partition("=")[0] for option in options.split(",")]
    if "upperdir" not in words or {"metacopy", "redirect_dir", "userxattr"} & set(words):
        return options
    return f"{options},metacopy=off,redirect_dir=off"
