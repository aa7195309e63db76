"""Images that this node keeps for others, so that they are not on one node alone. Trio."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterable

import trio

from swarmlet.agent.imaging import Images
from swarmlet.cluster.session import ImageView
from swarmlet.images.errors import ImageError
from swarmlet.util.boundary import Boundary

logger = logging.getLogger(__name__)

#: Seconds for which a copy is asked for before it is fetched, and between two tries. A node that
#: only restarts is back by then, and no other copy is needed.
PATIENCE = 30.0
#: Seconds after a push in which its copy is fetched at once: it has never had one.
FRESH_SECONDS = 300.0


async def keep_copies(
    images: Images, wanted: Callable[[], Iterable[ImageView]], boundary: Boundary
) -> None:
    """Fetch what is *wanted*, one image at a time, until cancelled."""
    due: dict[tuple[str, bool], float] = {}
    reasons: dict[str, str] = {}
    while True:
        now = trio.current_time()
        views = {
            (one.digest, one.is_pushed): one for one in wanted() if one.is_copy or one.is_pushed
        }
        due = {key: due.get(key, now + _delay(view)) for key, view in views.items()}
        first = min(due, key=due.__getitem__, default=None)
        if first is None or due[first] > now:
            with trio.move_on_at(math.inf if first is None else due[first]):
                await images.wait_assigned()
            continue
        view = views[first]
        try:
            await trio.lowlevel.checkpoint()
            if not images.has_copy(view):
                await images.copy(view)
                logger.info("image copied for other nodes name=%s", view.name)
        except (ImageError, OSError) as exc:
            if reasons.get(view.digest) != str(exc):
                logger.warning("image not copied name=%s reason=%s", view.name, exc)
            reasons[view.digest] = str(exc)
        except Exception as exc:
            boundary.explain(f"copy of image {view.digest}", exc)
        due[first] = trio.current_time() + PATIENCE


def _delay(view: ImageView) -> float:
    return 0.0 if view.is_pushed and time.time() - view.pushed_at < FRESH_SECONDS else PATIENCE
