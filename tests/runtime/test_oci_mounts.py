"""What a bundle's container sees of files: its root, mounts and devices, on the real kernel."""

from __future__ import annotations

import os
import stat
import subprocess
from typing import Any

import pytest

from swarmlet.runtime.host import SYSTEMD, probe
from tests.runtime.bundles import IDS, Bench, document, with_users

pytestmark = pytest.mark.level4


def test_a_read_only_dev_has_its_devices(bench: Bench) -> None:
    made = document("sh", "-c", "test -c /dev/null && ls /dev/pts >/dev/null && touch /dev/x", "x")
    (dev,) = (mount for mount in made["mounts"] if mount["destination"] == "/dev")
    dev["options"].append("ro")
    done = bench.call("run", "-b", str(bench.bundle(made)), "c", code=1)
    assert "touch: /dev/x: Read-only file system" in done.stderr


def test_the_root_may_be_a_link(bench: Bench) -> None:
    (bench.base / "linked").symlink_to(bench.rootfs)
    made = document("echo", "here")
    made["root"]["path"] = str(bench.base / "linked")
    assert bench.call("run", "-b", str(bench.bundle(made)), "c").stdout == "here\n"


def test_a_link_of_the_image_leads_no_mount_out_of_it(bench: Bench) -> None:
    outside = bench.base / "outside"
    outside.mkdir()
    source = bench.base / "source"
    source.mkdir()
    (source / "file").touch()
    (bench.rootfs / "link").symlink_to(outside)
    made = document("ls", str(outside))
    made["mounts"].append(
        {"destination": "/link", "type": "bind", "source": str(source), "options": ["rbind", "ro"]}
    )
    folder = bench.bundle(made)
    assert bench.call("run", "-b", str(folder), "c").stdout == "file\n"
    assert os.listdir(outside) == []


def test_binds_have_the_options_of_the_document(bench: Bench) -> None:
    made = document("grep", " /etc/", "/proc/self/mountinfo")
    for option in ("noatime", "strictatime", "nodev"):
        mount = {
            "destination": f"/etc/{option}",
            "source": "/etc",
            "options": ["bind", "z", option],
        }
        made["mounts"].append(mount)
    lines = bench.call("run", "-b", str(bench.bundle(made)), "c").stdout.splitlines()
    options = [line.split()[5] for line in lines]
    assert ["noatime" in found for found in options] == [True, False, False]
    assert ["relatime" in found for found in options] == [False, False, True]
    assert ["nodev" in found for found in options] == [False, False, True]


def test_what_is_mounted_below_a_bind_has_options_of_its_own(bench: Bench) -> None:
    """`ro` is for the mount alone, `rro` for all of them, as in runc."""
    source = bench.base / "source"
    (source / "below").mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "none", str(source / "below")], check=True)
    try:
        made = document("grep", " /bound", "/proc/self/mountinfo")
        wanted = {
            "ro": (["ro"], ["rw"]),
            "rro": (["ro"], ["ro"]),
            "rnosuid,rnodev,rnoexec": (["nosuid", "nodev", "noexec"],) * 2,
            "nosymfollow": (["nosymfollow"], []),
        }
        for index, options in enumerate(wanted):
            mount = {"destination": f"/bound{index}", "source": str(source)}
            made["mounts"].append({**mount, "options": ["rbind", *options.split(",")]})
        lines = bench.call("run", "-b", str(bench.bundle(made)), "c").stdout.splitlines()
    finally:
        subprocess.run(["umount", str(source / "below")], check=True)
    found = {line.split()[4]: line.split()[5].split(",") for line in lines}
    for index, (top, below) in enumerate(wanted.values()):
        assert set(top) <= set(found[f"/bound{index}"]), found
        assert set(below) <= set(found[f"/bound{index}/below"]), found


@pytest.mark.parametrize("users", [False, True], ids=["the host's users", "its own"])
def test_a_fifo_among_the_devices(bench: Bench, users: bool) -> None:
    made = document("sh", "-c", "stat -c '%F %a %u' /dev/pipe; echo x > /dev/pipe & cat /dev/pipe")
    made["linux"]["devices"] = [{"path": "/dev/pipe", "type": "p", "fileMode": 0o666, "uid": 5}]
    if users:
        made["linux"] |= {"uidMappings": IDS, "gidMappings": IDS}
        made["linux"]["namespaces"].append({"type": "user"})
    assert bench.call("run", "-b", str(bench.bundle(made)), "c").stdout == "fifo 666 5\nx\n"


def test_mapped_mounts_show_other_owners(bench: Bench) -> None:
    (bench.base / "kept").mkdir()
    source = f"{bench.base}/kept"
    mount: dict[str, Any] = {"destination": "/kept", "source": source, "options": ["bind", "idmap"]}
    made = document("stat", "-c", "%u:%g", "/kept")
    made["mounts"].append(mount)
    said = bench.call("run", "-b", str(bench.bundle(made)), "c", code=1).stderr
    assert "to map owners, uidMappings and gidMappings are needed" in said
    # With maps of its own, and with those of the container's users.
    mount |= {"uidMappings": IDS, "gidMappings": IDS, "options": ["rbind", "ridmap"]}
    assert bench.call("run", "-b", str(bench.bundle(made)), "c").stdout == "100000:100000\n"
    del mount["uidMappings"], mount["gidMappings"]
    made["linux"]["namespaces"].append({"type": "user"})
    made["linux"] |= {"uidMappings": IDS, "gidMappings": IDS}
    assert bench.call("run", "-b", str(bench.bundle(made)), "c").stdout == "0:0\n"


def test_what_is_kept_from_the_engine_is_copied_up(bench: Bench) -> None:
    (bench.rootfs / "data").mkdir()
    (bench.rootfs / "data/file").write_text("before\n")
    inner = bench.rootfs / "data/db"
    inner.mkdir()
    os.mkfifo(inner / "fifo")
    (inner / "link").symlink_to("/nowhere")
    (inner / "program").touch()
    for path in (inner, *inner.iterdir()):
        os.lchown(path, 999, 998)
    for name, mode in ((".", 0o755), ("fifo", 0o620), ("program", 0o4755)):
        (inner / name).chmod(mode)
    script = "cat /data/file; echo x > /data/new; stat -c %a /data"
    made = document("sh", "-c", f"{script}; stat -c '%A %u:%g' /data/db /data/db/*")
    made["mounts"].insert(
        0, {"destination": "/data", "type": "tmpfs", "options": ["tmpcopyup", "nosuid"]}
    )
    folder = bench.bundle(made)
    kept = [f"{mode} 999:998" for mode in ("drwxr-xr-x", "prw--w----", "lrwxrwxrwx", "-rwsr-xr-x")]
    assert bench.call("run", "-b", str(folder), "c").stdout.splitlines() == ["before", "755", *kept]
    assert sorted(os.listdir(bench.rootfs / "data")) == ["db", "file"]
    # With users of its own, who have no ids for these owners and can make no device.
    os.mknod(inner / "device", stat.S_IFCHR | 0o644, os.makedev(1, 3))
    made["mounts"][0]["options"].append("mode=1777")
    made["linux"] |= {"uidMappings": IDS, "gidMappings": IDS}
    made["linux"]["namespaces"].append({"type": "user"})
    assert bench.call("run", "-b", str(bench.bundle(made)), "c").stdout.startswith("before\n1777\n")


def test_a_bind_may_copy_a_link_in_place_of_following_it(bench: Bench) -> None:
    (bench.base / "file").write_text("bound\n")
    (bench.base / "link").symlink_to("../file")  # on the host it leads nowhere
    made = document("sh", "-c", "readlink /new/link; cat /new/link")
    options = ["rbind", "ro", "copy-symlink"]
    for name, target in (("link", "/new/link"), ("file", "/file")):
        source = str(bench.base / name)
        made["mounts"].append({"destination": target, "source": source, "options": options})
    for _ in range(2):  # the second start finds the link there
        assert bench.call("run", "-b", str(bench.bundle(made)), "c").stdout == "../file\nbound\n"
    made["mounts"][-2]["destination"] = "/bin/sh"
    done = bench.call("run", "-b", str(bench.bundle(made)), "c", code=1)
    assert "cannot copy a link to /bin/sh" in done.stderr


def test_the_images_null_device_unmasks_nothing(bench: Bench) -> None:
    """What is masked shows /dev/null, which is the image's where nothing is mounted on /dev."""
    made = document("cat", "/proc/keys")
    made["mounts"] = [mount for mount in made["mounts"] if "/dev" not in mount["destination"]]
    (bench.rootfs / "dev/null").symlink_to("/proc/keys")
    said = bench.call("run", "-b", str(bench.bundle(made)), "c", code=1)
    assert "/dev/null of the image is not the null device: mount a tmpfs on /dev" in said.stderr
    assert said.stdout == ""
    (bench.rootfs / "dev/null").unlink()
    assert bench.call("run", "-b", str(bench.bundle(made)), "c").stdout == ""


def test_mounts_of_the_host_and_shared_ones(bench: Bench) -> None:
    made = document(
        "sh", "-c", "cat /layered/a /layered/b; grep -c ' /b .* shared:' $0", "/proc/self/mountinfo"
    )
    for name in ("a", "b", "upper", "work"):
        (bench.base / name).mkdir()
        (bench.base / name / name).write_text(f"{name}\n")
    layers = f"lowerdir={bench.base}/a:{bench.base}/b"
    made["mounts"] += [
        {"destination": "/layered", "type": "overlay", "source": "overlay", "options": [layers]},
        {"destination": "/b", "source": f"{bench.base}/b", "options": ["bind", "rshared"]},
    ]
    assert bench.call("run", "-b", str(bench.bundle(made)), "c").stdout == "a\nb\n1\n"


@pytest.mark.parametrize("source", ["missing", "."], ids=["before its root", "after"])
def test_a_failed_creation_leaves_the_engines_mount(bench: Bench, source: str) -> None:
    made = document("nosuch")
    made["linux"]["namespaces"].remove({"type": "mount"})
    made["mounts"].append({"destination": "/b", "source": source, "options": ["bind"]})
    subprocess.run(["mount", "--bind", bench.rootfs, bench.rootfs], check=True)
    try:
        before = bench.picture()
        bench.call("create", "-b", str(bench.bundle(made)), "c", code=1)
        assert bench.picture() == before
    finally:
        subprocess.run(["umount", bench.rootfs], check=False)


@pytest.mark.parametrize("users", [False, True])
def test_without_a_pivot_the_host_is_as_hidden(bench: Bench, users: bool) -> None:
    made = document("sleep", "1000")
    # To map root in a user namespace of its own.
    made["process"]["capabilities"] = dict.fromkeys(
        ("bounding", "effective", "permitted"), ("CAP_SETFCAP",)
    )
    if users:
        made["linux"]["namespaces"].append({"type": "user"})
        made["linux"] |= {"uidMappings": IDS, "gidMappings": IDS}
    bench.call("run", "--no-pivot", "--detach", "-b", str(bench.bundle(made)), "c")
    names = sorted(os.listdir(bench.rootfs))
    for root in ("/", "/..", "/proc/1/root/"):
        assert bench.call("exec", "c", "ls", root).stdout.split() == names
    nested = ("busybox", "unshare", "-Urmpf", "busybox", "mount", "-t", "proc", "proc", "/tmp")
    assert "mount: permission denied" in bench.call("exec", "c", *nested, code=1).stderr
    bench.call("delete", "--force", "c")
    assert bench.picture() == {"states": [], "groups": [], "mounts": []}


@pytest.mark.parametrize(
    ("users", "cover"),
    [
        (True, "mount -t proc proc a/proc"),
        (False, "mount -t tmpfs tmpfs a/proc"),
        (False, "mount -t tmpfs tmpfs a; touch a/proc"),
    ],
)
def test_without_a_pivot_a_covered_proc_does_not_stay_whole(
    bench: Bench, users: bool, cover: str
) -> None:
    made = document("busybox", "unshare", "-Urmpf", "busybox", "mount", "-t", "proc", "p", "/tmp")
    made["process"]["capabilities"] = dict.fromkeys(
        ("bounding", "effective", "permitted"), ("CAP_SETFCAP",)
    )
    if users:
        made["linux"]["namespaces"].append({"type": "user"})
        made["linux"] |= {"uidMappings": IDS, "gidMappings": IDS}
    # In /mnt, since the container's root must be able to come there.
    host = f"mount -t tmpfs t /mnt; cd /mnt; mkdir -p a/proc; mount -t proc proc a/proc; {cover}"
    run = (*bench.argv, "run", "--no-pivot", "-b", str(bench.bundle(made)), "c")
    script = ("unshare", "--mount", "sh", "-ec", f'({host}); exec "$@"', "sh", *run)
    done = subprocess.run(script, input="", capture_output=True, text=True, timeout=60)
    assert "mount: permission denied" in done.stderr


def test_a_tmpfs_has_the_mode_of_the_folder_that_it_covers(bench: Bench) -> None:
    (bench.rootfs / "home").chmod(0o2750)
    wanted = {"/root": [], "/home": ["ro", "size=1m"], "/tmp": ["mode=711"], "/new": []}
    made = document("busybox", "stat", "-c", "%a", *wanted)
    for target, options in wanted.items():
        made["mounts"].append({"destination": target, "type": "tmpfs", "options": options})
    said = bench.call("run", "-b", str(bench.bundle(made)), "c").stdout
    assert said.split() == ["700", "2750", "711", "1777"]


@pytest.mark.parametrize("covered", [False, True])
def test_read_only_groups_are_so_as_a_whole(bench: Bench, covered: bool) -> None:
    made = document("mkdir", "/sys/fs/cgroup/new")
    made["mounts"].append({"destination": "/sys/fs/cgroup", "type": "cgroup", "options": ["ro"]})
    if covered:
        made["mounts"].append({"destination": "/sys/fs", "type": "tmpfs"})
        made["mounts"].append({"destination": "/sys/fs/cgroup", "type": "tmpfs"})
    elif probe().hybrid:
        made["mounts"].append({"destination": "/sys/fs/cgroup/systemd", "type": "tmpfs"})
    done = bench.call("run", "-b", str(bench.bundle(made)), "c", code=0 if covered else 1)
    assert covered or "/new': Read-only file system" in done.stderr


def test_a_container_is_not_in_its_callers_unit_of_systemd(bench: Bench) -> None:
    if probe().hierarchy(SYSTEMD) is None:
        pytest.skip("systemd has no hierarchy of cgroup v1 here")
    made = document("cat", "/proc/self/cgroup", "/sys/fs/cgroup/systemd/cgroup.procs")
    made["linux"]["namespaces"].remove({"type": "cgroup"})
    made["mounts"].append({"destination": "/sys/fs/cgroup", "type": "cgroup", "options": ["ro"]})
    said = bench.call("run", "-b", str(bench.bundle(made)), "c").stdout
    assert f":name=systemd:/{bench.parent}/bundle\n" in said
    assert bench.groups() == []


def test_a_bind_may_take_back_flags_of_the_host_but_not_ro(bench: Bench) -> None:
    source = bench.base / "strict"
    source.mkdir()
    made = document("grep", " /data ", "/proc/mounts")
    options = ["rbind", "rw", "exec", "rnorelatime", "rrelatime"]
    made["mounts"].append({"destination": "/data", "source": str(source), "options": options})
    flags = "ro,nosuid,noexec,noatime"
    script = f'mount -t tmpfs none "$0" && mount -o remount,bind,{flags} "$0" && exec "$@"'
    run = [*bench.argv, "run", "-b", str(bench.bundle(made)), "c"]
    said = subprocess.check_output(["unshare", "-m", "sh", "-c", script, source, *run], timeout=60)
    assert b" ro,nosuid,relatime" in said


def test_the_state_names_the_root(bench: Bench) -> None:
    bench.call("create", "-b", str(bench.bundle(document("true"))), "c")
    assert bench.state("c")["rootfs"] == str(bench.rootfs)


@pytest.mark.parametrize("users", [False, True])
def test_remount_changes_an_earlier_mount(bench: Bench, users: bool) -> None:
    (bench.base / "file").write_text("kept\n")
    made = document("sh", "-c", "cat /tmp/file; grep ' /tmp' /proc/mounts")
    made["mounts"] += [
        {"destination": "/tmp", "type": "tmpfs", "source": "tmpfs"},
        {"destination": "/tmp/file", "source": "../file", "options": ["bind", "nodev"]},
        {"destination": "/tmp/", "type": "tmpfs", "options": ["remount", "ro", "size=8k"]},
        {"destination": "/tmp/file", "options": ["bind", "remount", "ro"]},
    ]
    folder = bench.bundle(with_users(made) if users else made)
    text, *lines = bench.call("run", "-b", str(folder), "c").stdout.splitlines()
    found = {line.split()[1]: set(line.split()[3].split(",")) for line in lines}
    assert (text, len(lines)) == ("kept", 2)
    assert found["/tmp"] >= {"ro", "size=8k"}
    assert found["/tmp/file"] >= {"ro", "nodev"}


def test_a_user_namespace_gets_the_device_that_the_numbers_name(bench: Bench) -> None:
    script = "stat -c '%t:%T %a %u:%g' /dev/other /dev/full /dev/zero; head -c 1 /dev/other"
    made = with_users(document("sh", "-c", script))
    zero = {"type": "c", "major": 1, "minor": 5, "fileMode": 0o604, "uid": 5, "gid": 6}
    made["linux"]["devices"] = [{"path": f"/dev/{n}", **zero} for n in ("other", "full", "zero")]
    bench.root.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "nodev", "run", bench.root], check=True)
    try:
        said = bench.call("run", "-b", str(bench.bundle(made)), "c").stdout
    finally:
        subprocess.run(["umount", bench.root], check=True)
    assert said.splitlines() == ["1:5 604 5:6", "1:5 604 5:6", "1:5 666 65534:65534", "\0"]


def test_proc_has_its_options_in_a_user_namespace(bench: Bench) -> None:
    made = with_users(document("grep", " /proc ", "/proc/mounts"))
    made["mounts"][0]["options"] = ["hidepid=2"]
    said = bench.call("run", "-b", str(bench.bundle(made)), "c").stdout
    assert "hidepid=invisible" in said
    assert said.startswith("proc /proc proc ")


def test_a_file_that_cannot_be_mounted_is_named(bench: Bench, tmp_path) -> None:
    (tmp_path / "empty").mkdir()
    made = document("true")
    made["mounts"] += [
        {"destination": "/v", "source": f"{tmp_path}/empty", "options": ["bind", "ro"]},
        {"destination": "/v/new", "source": "/etc/passwd", "options": ["bind"]},
    ]
    said = bench.call("run", "-b", str(bench.bundle(made)), "c", code=1).stderr
    assert "/v/new: Read-only file system" in said
