"""Where the hooks of a bundle run and what becomes of their output, on the real kernel."""

from __future__ import annotations

import os
import signal
import subprocess

import pytest
import trio

from swarmlet.runtime.oci.bundlechild import HookFailure, call_quietly
from tests.lab import eventually
from tests.runtime.bundles import IDS, Bench, document, with_users

pytestmark = pytest.mark.level4


def shell(script: str) -> list[dict[str, object]]:
    return [{"path": "/bin/sh", "args": ["sh", "-c", script]}]


@pytest.mark.parametrize("users", [False, True])
def test_hooks_run_in_the_bundle_or_the_root_and_stay_out_of_the_log(
    bench: Bench, users: bool
) -> None:
    (bench.rootfs / "mark").touch()
    made = document("echo", "mine")
    if users:
        made["linux"]["namespaces"].append({"type": "user"})
        made["linux"] |= {"uidMappings": IDS, "gidMappings": IDS}
    made["hooks"] = dict.fromkeys(("prestart", "poststart", "poststop"), shell("ls config.json"))
    made["hooks"]["createContainer"] = shell("ls mark >&2")
    done = bench.call("run", "--pid-file=pid", "-b", str(bench.bundle(made)), "c", cwd=bench.base)
    assert (done.stdout, done.stderr) == ("mine\n", "")
    assert (bench.base / "pid").exists(), "the caller's paths count from the caller's folder"


@pytest.mark.parametrize("kind", ["createRuntime", "createContainer"])
def test_the_engine_learns_why_a_hook_failed(bench: Bench, kind: str) -> None:
    made = document("true")
    made["hooks"] = {kind: shell("seq 50000; echo no driver >&2; exit 3")}
    log = bench.base / "log"
    bench.call("--log", str(log), "run", "-b", str(bench.bundle(made)), "c", code=1)
    assert log.read_text().endswith('50000 no driver"\n')


def test_the_last_hook_runs_without_its_bundle(bench: Bench) -> None:
    made = document("true")
    made["hooks"] = {"poststop": shell(f"touch {bench.base}/ran")}
    folder = bench.bundle(made)
    bench.call("create", "-b", str(folder), "c")
    folder.rename(bench.base / "gone")
    bench.call("delete", "c")
    assert (bench.base / "ran").exists()


@pytest.mark.parametrize("how", ["plain", "users", "--no-pivot"])
def test_hooks_of_the_creation_see_the_mounts_and_add_to_dev(bench: Bench, how: str) -> None:
    (bench.base / "driver").write_text("535\n")
    (bench.rootfs / "driver").touch()
    made = document("cat", "/dev/inner", "/dev/outer")
    made["mounts"].append(
        {"destination": "/driver", "type": "bind", "source": f"{bench.base}/driver"}
    )
    enter = "nsenter -m -t $(grep -oP '\"pid\": *\\K\\d+')"
    made["hooks"] = {
        "prestart": shell(f"{enter} cp {bench.rootfs}/driver {bench.rootfs}/dev/outer"),
        "createContainer": shell("test $(umask) != 0000 && cp driver dev/inner"),
    }
    if how == "users":
        made["linux"]["namespaces"].append({"type": "user"})
        made["linux"] |= {"uidMappings": IDS, "gidMappings": IDS}
        # Only a user of the namespace can write to its /dev.
        bind = f"mount --bind {bench.rootfs}/driver {bench.rootfs}/dev/full"
        made["hooks"]["prestart"] = shell(f"{enter} {bind}")
        made["process"]["args"] = ["head", "-qc4", "/dev/inner", "/dev/full"]
    flags = [how] if how.startswith("-") else []
    assert bench.call("run", *flags, "-b", str(bench.bundle(made)), "c").stdout == "535\n535\n"


@pytest.mark.parametrize(
    "link", ["/", "../../../../../../../..", "/proc/self/root", "/proc/self/cwd"]
)
def test_with_hooks_no_link_of_the_image_takes_a_mount_to_the_host(bench: Bench, link: str) -> None:
    (bench.rootfs / "way").symlink_to(link)
    made = document("test", "-d", f"{bench.base}/made")
    made["mounts"].append(
        {"destination": f"/way{bench.base}/made", "type": "tmpfs", "source": "tmpfs"}
    )
    made["hooks"] = {"prestart": shell("true")}
    bench.call("run", "-b", str(bench.bundle(made)), "c")
    assert not (bench.base / "made").exists()


def test_a_root_may_be_in_a_folder_that_is_closed_to_its_user_namespace(bench: Bench) -> None:
    home = bench.base / "home"
    home.mkdir(0o700)
    os.chown(home, 7, 7)
    made = with_users(document("true"))
    made["root"]["path"] = str(bench.rootfs.rename(home / "rootfs"))
    made["hooks"] = {"createContainer": shell("test -c dev/null")}
    bench.call("run", "-b", str(bench.bundle(made)), "c")


def test_the_time_of_a_hook_holds_if_it_does_not_read_a_long_state() -> None:
    hook = ("/bin/sleep", ("sleep", "10"), (), 0.01)
    with pytest.raises(HookFailure, match="took more than"):
        call_quietly("prestart", hook, bytes(100_000), "/")


@pytest.mark.parametrize(
    ("kind", "how"),
    [("createRuntime", "delete"), ("startContainer", "delete"), ("prestart", "interrupt")],
)
def test_a_container_whose_hook_hangs_can_be_given_up(bench: Bench, kind: str, how: str) -> None:
    made = document("true")
    root = "" if kind == "startContainer" else bench.rootfs
    made["hooks"] = {kind: shell(f"echo > {root}/hangs; exec /bin/sleep 70")}
    argv = [*bench.argv, "run", "-d", "-b", str(bench.bundle(made)), "c"]
    # The shell that runs the tests may have them ignore SIGINT.
    argv = ["env", "--default-signal=INT", *argv]
    with subprocess.Popen(argv, stderr=subprocess.PIPE) as run:
        trio.run(eventually, (bench.rootfs / "hangs").exists)
        if how == "delete":
            bench.call("delete", "--force", "c")
        else:
            run.send_signal(signal.SIGINT)
        assert b"Traceback" not in run.communicate()[1]
    assert not any(bench.picture().values())


def test_start_fails_with_a_hook_of_the_start(bench: Bench) -> None:
    made = document("true") | {"hooks": {"startContainer": shell("exit 3")}}
    bench.call("create", "-b", str(bench.bundle(made)), "c")
    assert "startContainer hook /bin/sh: exit 3" in bench.call("start", "c", code=1).stderr
