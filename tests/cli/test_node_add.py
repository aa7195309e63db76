"""The addresses and machines of `node add`. tests/e2e/test_rolling_upgrade.py runs the command."""

import subprocess

import pytest

from swarmlet.cli.app import Failure
from swarmlet.cli.node_add import LOOK, architecture_of, ssh_destination


@pytest.mark.parametrize(
    ("target", "arguments"),
    [
        ("box", "-- box"),
        ("box:2222", "-p 2222 -- box"),
        ("max@shop@10.0.0.2:2222", "-p 2222 -- max@shop@10.0.0.2"),
        ("pi@fd00::22", "-- pi@fd00::22"),
        ("pi@[fd00::22]:2222", "-p 2222 -- pi@fd00::22"),
        ("ssh://pi@box:2222", "-- ssh://pi@box:2222"),
        ("-oProxyCommand=x:22", "-p 22 -- -oProxyCommand=x"),
    ],
)
def test_a_port_is_told_from_the_end_of_an_ipv6_address(target, arguments):
    assert ssh_destination(target) == arguments.split()


@pytest.mark.parametrize("libc", ["glibc 2.36", "glibc 2.100", "ldd (GNU libc) 2.40.9000"])
def test_a_machine_of_64_bits_with_a_recent_glibc_is_taken(libc):
    assert architecture_of({"machine": "aarch64", "bits": "64", "libc": libc}) == "arm64"


@pytest.mark.parametrize(
    ("bits", "libc", "reason"),
    [
        ("32", "glibc 2.36", "has 32 bits"),
        ("64", "glibc 2.31", "is glibc 2.31, and swarmlet needs glibc 2.36"),
        ("64", "glibc 2.4", "needs glibc 2.36"),
        ("64", "musl libc (aarch64)", "is musl libc"),
        ("", "", "is unknown"),
    ],
)
def test_a_machine_on_which_no_package_runs_is_refused(bits, libc, reason):
    with pytest.raises(Failure, match=reason):
        architecture_of({"machine": "aarch64", "bits": bits, "libc": libc})


def test_this_machine_is_understood():
    script = "\n".join(
        line for line in LOOK.splitlines() if "systemd" not in line and "swarm" not in line
    )
    said = subprocess.check_output(["sh", "-c", script], text=True)
    facts = dict(line.split("=", 1) for line in said.splitlines())
    assert (facts["bits"], architecture_of(facts) in ("amd64", "arm64")) == ("64", True)
