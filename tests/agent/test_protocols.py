"""Ports of protocols that this host's kernel may lack."""

from __future__ import annotations

import pytest

from swarmlet.agent import protocols
from swarmlet.agent.errors import UnusableTemplate


def test_a_port_that_the_kernel_cannot_serve_is_refused_in_one_sentence(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(protocols, "has_module", lambda name: False)
    monkeypatch.setattr(protocols, "has_sctp", lambda: False)
    assert protocols.missing_protocols() == ("sctp",)
    protocols.check_protocols([(80, "tcp")])
    with pytest.raises(UnusableTemplate, match="port 5000/sctp: the kernel of this host has no"):
        protocols.check_protocols([(80, "tcp"), (5000, "sctp")])
    monkeypatch.setattr(protocols, "has_module", lambda name: True)
    assert protocols.missing_protocols() == ()
