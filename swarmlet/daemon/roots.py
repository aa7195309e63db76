"""The cluster's roots, as this node follows them: what it trusts, and who signed it.

The assignment names both, and the node's journal keeps the assignment; so nothing is written here.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable

import trio

from swarmlet.cluster.session import TrustView
from swarmlet.identity import Credentials, TrustBundle
from swarmlet.identity.certificates import digest_of
from swarmlet.identity.rotation import renewal_pause
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)


class RootFollower:
    """*recheck* cuts off nodes that lost their rights, *renew* asks for another certificate."""

    def __init__(
        self,
        *,
        credentials: Callable[[], Credentials],
        adopt: Callable[[Credentials], None],
        recheck: Callable[[], object],
        renew: Callable[[], None],
        nodes: Callable[[], int],
        rng: random.Random,
    ) -> None:
        self._credentials = credentials
        self._adopt = adopt
        self._recheck = recheck
        self._renew = renew
        self._nodes = nodes
        self._rng = rng
        self._signer = ""
        self._moved = Notifier()

    def follow(self, view: TrustView) -> None:
        """Trust what *view* names from now on; if another root signs now, move to it soon."""
        bundle = TrustBundle(
            roots=view.roots, crosses=view.crosses, retired=view.retired, version=view.version
        )
        known = self._credentials().trust
        # Not an older one: the assignment on this disk may be older than the last renewal.
        if bundle != known and bundle.version >= known.version:
            self._adopt(self._credentials().with_trust(bundle))
            self._recheck()
            logger.info("roots changed version=%d trusted=%d", bundle.version, len(bundle.roots))
        if view.signer != self._signer:
            self._signer = view.signer
            self._moved.ring()

    async def run(self) -> None:
        """Get a certificate from each new root, until cancelled."""
        while True:
            since = self._moved.rung
            if self._signer and not self._is_signed():
                await trio.sleep(renewal_pause(self._nodes(), self._rng))
                self._renew()
            await self._moved.wait_beyond(since)

    def _is_signed(self) -> bool:
        """Whether the root that signs now has signed this node."""
        credentials = self._credentials()
        signer = tuple(r for r in credentials.trust.roots if digest_of(r) == self._signer)
        return TrustBundle(roots=signer).vouches(credentials.certificate.der)
