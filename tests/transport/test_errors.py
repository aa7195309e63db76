"""What a user reads of a connection that TCP did not make."""

from __future__ import annotations

import errno
import os

import pytest

from swarmlet.transport.errors import explain_tcp


@pytest.mark.parametrize(
    ("number", "said"),
    [
        (errno.EHOSTUNREACH, "no route to 10.0.0.2:7947: check that its host is on and connected"),
        (errno.ENETUNREACH, "no route to 10.0.0.2:7947: check the network of this host"),
        (errno.ETIMEDOUT, "cannot connect to 10.0.0.2:7947: Connection timed out"),
    ],
)
def test_the_address_is_named_once_with_where_to_look(number, said):
    address = "10.0.0.2", 7947
    of_trio = OSError(number, f"Error connecting to {address}: {os.strerror(number)}")
    assert str(explain_tcp(address, of_trio)) == said
