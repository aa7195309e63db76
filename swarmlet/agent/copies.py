"""Images that this node keeps for others, so that they are not on one node alone. Trio."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

import trio

from swarmlet.agent.imaging import Images
from swarmlet.boundary import Boundary
from swarmlet.images.errors import ImageError
from swarmlet.session import ImageView

logger = logging.getLogger(__name__)

#: Seconds between two looks. What is asked for at two of them is fetched: a node that only restarts
#: is back by then, and no other copy is needed.
LOOK_EVERY = 30.0


async def keep_copies(
    images: Images, wanted: Callable[[], Iterable[ImageView]], boundary: Boundary
) -> None:
    """Fetch what is *wanted*, one image at a time, until cancelled."""
    before: set[str] = set()
    reasons: dict[str, str] = {}
    while True:
        await trio.sleep(LOOK_EVERY)
        views = {view.digest: view for view in wanted() if view.is_copy}
        for digest in views.keys() & before:
            try:
                if images.has(digest):
                    continue
                await images.copy(views[digest])
                logger.info("image copied for other nodes name=%s", views[digest].name)
            except (ImageError, OSError) as exc:  # tried again at the next look
                if reasons.get(digest) != str(exc):
                    logger.warning("image not copied name=%s reason=%s", views[digest].name, exc)
                reasons[digest] = str(exc)
            except Exception as exc:
                boundary.explain(f"copy of image {digest}", exc)
        before = set(views)
