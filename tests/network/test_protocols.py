"""Ports of protocols that this host's kernel may lack."""

from __future__ import annotations

import pytest

from swarmlet.network import host
from swarmlet.util.unusable import UnusableTemplate


def test_a_port_that_the_kernel_cannot_serve_is_refused_in_one_sentence(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(host, "has_module", lambda name: False)
    monkeypatch.setattr(host, "has_sctp", lambda: False)
    assert host.missing_protocols() == ("sctp",)
    host.check_protocols([(80, "tcp")])
    with pytest.raises(UnusableTemplate, match="port 5000/sctp: the kernel of this host has no"):
        host.check_protocols([(80, "tcp"), (5000, "sctp")])
    monkeypatch.setattr(host, "has_module", lambda name: True)
    assert host.missing_protocols() == ()
