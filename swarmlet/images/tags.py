"""What a tag means now. Its registry decides that, and has a bounded time to say it.

Trio. registry.py is imported when there is one to ask: most clusters at the edge never do.
"""

from __future__ import annotations

from typing import NamedTuple

import trio

from swarmlet.images.errors import RegistryUnavailable
from swarmlet.images.manifest import Descriptor
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import Reference
lazy from swarmlet.images import registry
lazy from swarmlet.images.credentials import decode_credentials_untrusted

#: Seconds that a registry has for its answer, beyond those of its mirrors.
REGISTRY_TIMEOUT = 10.0
#: Seconds for which one that let us wait is not asked again: a stack has many services, and
#: docker's client asks once itself before it creates each of them.
REMEMBERED = 10.0
#: A connection that is refused costs nothing, so that is not remembered: as soon as the registry is
#: back it is asked.
LONG = 1.0


class _Silence(NamedTuple):
    until: float
    why: str
    has_mirror: bool  #: one that answered: it lacked that tag, and may have the next


class Tags:
    """Asks registries, as *policy* says, what their tags mean."""

    def __init__(self, policy: RegistryPolicy) -> None:
        self._policy = policy
        self._silent: dict[str, _Silence] = {}  # by registry

    async def resolve(
        self, reference: Reference, registry_auth: str = "", *, insists: bool = True
    ) -> Descriptor:
        """Return what *reference* means at its registry, or at the first mirror that knows it.

        *registry_auth* (X-Registry-Auth) is for the registry alone. Without *insists* a connection
        that fails is not tried again: the caller has something else to go by.

        Raises:
            ImageNotFound, RegistryError: Why the registry does not say it.
        """
        registry.check_registry(reference)
        credentials = decode_credentials_untrusted(registry_auth)
        connects = registry.ATTEMPTS_MAX if insists else 1
        began = trio.current_time()
        self._silent = {host: seen for host, seen in self._silent.items() if seen.until > began}
        async with registry.open_sources(
            reference, self._policy, credentials=credentials, connects=connects
        ) as sources:
            if (silence := self._silent.get(reference.registry)) is not None:
                if silence.has_mirror and (found := await registry.resolve_by_mirrors(sources)):
                    return found
                raise RegistryUnavailable(silence.why)
            time_limit = REGISTRY_TIMEOUT + registry.MIRROR_TIMEOUT * (len(sources) - 1)
            try:
                with trio.move_on_after(time_limit):
                    return await registry.resolve_by_first(sources)
                raise RegistryUnavailable(
                    f"{reference.registry} did not answer in {time_limit:g} s"
                )
            except RegistryUnavailable as exc:
                now = trio.current_time()
                if now - began > LONG:
                    silence = _Silence(now + REMEMBERED, str(exc), has_mirror=len(sources) > 1)
                    self._silent[reference.registry] = silence
                raise
