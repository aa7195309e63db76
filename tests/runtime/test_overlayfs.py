"""Every overlay is mounted so that its writable layer is whole, whatever the kernel's defaults."""

from __future__ import annotations

import pytest

from swarmlet.fields.reader import Field
from swarmlet.runtime.oci.mounts import read_mount
from swarmlet.runtime.overlayfs import mount_options


def test_layers_are_whole_under_any_users() -> None:
    assert mount_options(["/b", "/a"], "/u", "/w", volatile=True) == (
        "lowerdir=/b:/a,upperdir=/u,workdir=/w,index=off,metacopy=off,redirect_dir=off,volatile"
    )
    assert mount_options(["/a"], "/u", "/w", user_xattrs=True) == (
        "lowerdir=/a,upperdir=/u,workdir=/w,userxattr,index=off,metacopy=off,redirect_dir=nofollow"
    )


@pytest.mark.parametrize(
    ("given", "more"),
    [
        ("lowerdir=/a,upperdir=/u,workdir=/w", ",metacopy=off,redirect_dir=off"),
        ("lowerdir=/a,upperdir=/u,workdir=/w,metacopy=on", ""),
        ("lowerdir=/a,upperdir=/u,workdir=/w,userxattr", ""),  # it switches both off
        ("lowerdir=/a:/b", ""),
    ],
)
def test_an_overlay_of_a_bundle_is_whole_unless_it_says_otherwise(given: str, more: str) -> None:
    document = {"destination": "/x", "type": "overlay", "options": given.split(",")}
    assert read_mount(Field(document, "mounts[0]"), "/bundle").data == given + more


def test_options_that_the_kernel_would_cut_are_refused() -> None:
    """It would mount the first layers only, and `export` would lack the files of the others."""
    layers = [f"/proc/self/fd/{100_000 + number}" for number in range(4000)]
    mount_options(layers[:129], *layers[-2:], user_xattrs=True, volatile=True)
    with pytest.raises(OSError, match="4000 layers"):
        mount_options(layers)
