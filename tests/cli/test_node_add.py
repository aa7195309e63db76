"""The addresses of `node add`. tests/e2e/test_rolling_upgrade.py runs the command."""

import pytest

from swarmlet.cli.node_add import ssh_destination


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
