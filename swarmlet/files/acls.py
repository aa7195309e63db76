"""POSIX ACLs, as the extended attributes that the kernel shows them in (acl(5)).

With an ACL, the group bits of a file's mode are the ACL's mask. A copy that has the mode without
the ACL therefore gives the owning group what only named users had.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping

ACL_XATTRS = ("system.posix_acl_access", "system.posix_acl_default")


def acls_of(file: int | os.PathLike[str]) -> dict[str, bytes]:
    """Return the ACLs of *file*. Raises OSError."""
    try:
        return {key: os.getxattr(file, key) for key in os.listxattr(file) if key in ACL_XATTRS}
    except OSError as exc:
        if exc.errno != errno.ENOTSUP:
            raise
        return {}


def set_acls(file: int | str, xattrs: Mapping[str, bytes]) -> None:
    """Give *file* exactly the ACLs among *xattrs*. Raises OSError.

    Links are followed, so a path has to be one that nobody can replace, such as /proc/self/fd/N.
    """
    try:
        present = os.listxattr(file)
    except OSError as exc:
        if exc.errno != errno.ENOTSUP:
            raise
        present = []
    for key in ACL_XATTRS:
        if key in xattrs:
            os.setxattr(file, key, xattrs[key])
        elif key in present:
            os.removexattr(file, key)
