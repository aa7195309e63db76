"""One build after the other, or several at once: from what a client sends to an image.

Trio. Imported when the first build begins.

    build/run/<number>/    what a build works with
    build/old/<number>/    the same when it is over: removed in the background
    build/caches/          the directories of `RUN --mount=type=cache`
    build/contexts/        files of the last builds' contexts (contexts.py)
"""

from __future__ import annotations

import itertools
import logging
import os
import shutil
import threading
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path

import trio

from swarmlet.build import fileops as work
from swarmlet.build.bases import Bases
from swarmlet.build.contexts import Contexts
from swarmlet.build.environment import BuildEnvironment
from swarmlet.build.errors import DockerfileError, excerpt
from swarmlet.build.lint import check
from swarmlet.build.mounts import Caches
from swarmlet.build.parser import read_dockerfile
from swarmlet.build.plan import KEEP_GIT, make_plan
from swarmlet.build.progress import Event, Noted, Tell
from swarmlet.build.request import BuildRequest
from swarmlet.build.solver import Solver
from swarmlet.build.usage import CACHES, CONTEXTS, FOLDER, STEPS, Pruning, Usage, folder_of, measure
from swarmlet.build.worker import FileWorker, StartSoon, WorkerPool
from swarmlet.engine.engine import Engine
from swarmlet.files.trees import remove_tree, size_of
from swarmlet.images.builds import AGE_MAX
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import NoSpace
from swarmlet.images.store import ImageStore
from swarmlet.util.waiting import Turns, leaf_of, run_long
lazy from swarmlet.build.buildkit.control import Control
lazy from swarmlet.build.remotecache import open_caches, write_caches
lazy from swarmlet.build.subrequests import Answered, answer

logger = logging.getLogger(__name__)

#: Builds at once; others wait for their turn.
BUILDS_MAX = 4


class Builder:
    """One a daemon."""

    def __init__(
        self, images: ImageStore, engine: Engine, state_dir: Path, start_soon: StartSoon
    ) -> None:
        self._images = images
        self._engine = engine
        self._folder = state_dir / FOLDER
        self._step_turns = Turns()
        self._caches = Caches(folder_of(state_dir, CACHES), self._discard)
        self.contexts = Contexts(folder_of(state_dir, CONTEXTS))
        self._numbers = itertools.count(1)
        self._turns = trio.Semaphore(BUILDS_MAX)
        self._is_clean = False
        self._sweeping = threading.Lock()
        self._cleaning = trio.Lock()
        self._start_soon = start_soon
        self._lender = WorkerPool(start_soon)

    @property
    def host_gateway(self) -> str:
        """The host's address for the containers of steps."""
        return str(self._engine.gateway[1])

    @cached_property
    def kit(self) -> Control:
        """BuildKit's protocol. Raises ImportError without the packages of the extra `build`."""
        return Control(self, self._images)

    async def build(
        self, request: BuildRequest, context: AsyncIterable[bytes], tell: Tell
    ) -> ImageRecord:
        """Build what *request* asks for of the tar *context*.

        Raises:
            BuildError, ImageError: What is wrong, and where; nothing is left but finished steps.
            Answered: It was only a question about the Dockerfile.
        """
        telling = trio.Lock()  # stages and streams tell side by side

        async def tell_in_turn(event: Event) -> None:
            async with telling:
                await tell(event)

        async with self._turn(request.staged, tell):
            if request.ask_staged is not None:
                request = replace(request, staged=await request.ask_staged())
            folder = await trio.to_thread.run_sync(self._make_folder)
            begun: list[Path] = []
            try:
                return await self._build(request, context, tell_in_turn, folder, begun)
            except BaseException as exc:
                if request.staged:
                    await _finally(partial(self.contexts.drop, request.staged))
                # Stages that were cut off by the failure of another one say nothing new.
                cause = leaf_of(exc)
                if NoSpace in (type(cause), type(cause.__cause__)):
                    await _finally(self.contexts.remove_all)  # so that a retry fits
                if cause is exc or isinstance(cause, trio.Cancelled):
                    raise
                raise cause from None
            finally:
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(self._put_away, folder, begun)
                    self._start_soon(self._clean)
                    try:
                        await self._images.forget_steps(older_than=AGE_MAX)
                    except OSError as exc:  # a full disk; the next build does it
                        logger.warning("steps of builds not written reason=%s", exc)

    @contextmanager
    def lend_folder(self) -> Iterator[Path]:
        """Within the block there is an empty directory, with room beside it."""
        folder = self._make_folder()
        try:
            yield folder / "empty"
        finally:
            self._put_away(folder, [])
            self._start_soon(self._clean)

    def _sweep(self) -> None:
        """Put away what the builds of an earlier daemon have left."""
        runs = self._folder / "run"
        with self._sweeping:  # else one of two first builds sweeps the other's directory away
            if not self._is_clean and runs.is_dir():
                for left in runs.iterdir():
                    self._put_away(left, [])
            self._is_clean = True

    def _make_folder(self) -> Path:
        self._sweep()
        # Now, since the build may fill the disk.
        (self._folder / "old").mkdir(mode=0o700, parents=True, exist_ok=True)
        folder = self._folder / "run" / str(next(self._numbers))
        for path in (folder, folder / "context", folder / "empty"):
            path.mkdir(mode=0o700, parents=True)
        for name in ("context", "empty"):  # COPY gives the modes of directories on
            (folder / name).chmod(0o755)
        return folder

    def _put_away(self, folder: Path, begun: list[Path]) -> None:
        for file in begun:
            file.unlink(missing_ok=True)  # one that was taken in has another name by now
        old = self._folder / "old"
        old.mkdir(mode=0o700, exist_ok=True)
        folder.rename(old / f"{os.getpid()}-{time.time_ns()}")

    def _discard(self, cache: Path) -> None:
        """In a thread. To remove it here might take minutes."""
        self._put_away(cache, [])
        trio.from_thread.run_sync(self._start_soon, self._clean)

    async def _clean(self) -> None:
        """Remove what builds left. Some disks take a millisecond for each file."""

        def clean() -> None:
            for left in self._folder.glob("old/*"):
                remove_tree(left)

        try:
            async with self._cleaning:  # two would take directories away under each other
                await run_long(clean)
        except OSError as exc:  # the next build tries again
            logger.warning("files of builds not removed reason=%s", exc)

    async def _build(
        self,
        request: BuildRequest,
        context: AsyncIterable[bytes],
        tell: Tell,
        folder: Path,
        begun: list[Path],
    ) -> ImageRecord:
        async with self._lender.lend() as hands:
            place, staged = str(folder / "context"), request.staged
            if request.remote:
                keeps_git = request.arguments.get(KEEP_GIT, "").lower() in ("1", "t", "true")
                link = await request.with_token(request.remote)
                fetched = await hands.call(work.fetch_context, link, place, keeps_git)
                text = request.text or fetched.dockerfile
                request = replace(request, text=text, context_time=fetched.time)
            else:
                if staged:
                    await trio.to_thread.run_sync(self._take, staged, folder / "context")
                await hands.receive(context, place)
            words = (place, request.dockerfile, request.text)
            data = await hands.call(work.read_dockerfile, *words)
            if staged:
                await hands.call(work.load_digests, self.contexts.digests(staged))
            try:
                image = await self._solve(request, data, tell, hands, folder, begun)
                if staged:
                    await hands.call(work.save_digests, self.contexts.digests(staged))
                return image
            except Exception as exc:
                cause = leaf_of(exc)
                if isinstance(cause, DockerfileError):
                    shown = excerpt(data.decode(errors="replace"), cause.line, cause.last)
                    cause.excerpt = tuple(shown)
                raise
            finally:
                if staged:
                    await _finally(partial(self.contexts.give_back, staged, folder / "context"))

    @asynccontextmanager
    async def _turn(self, staged: str, tell: Tell) -> AsyncIterator[None]:
        with self.contexts.holding(staged):
            if not self._turns.value:
                await tell(Noted(f"waiting for another build to end: {BUILDS_MAX} run at once"))
            async with self._turns:
                yield

    def _take(self, staged: str, place: Path) -> None:
        place.rmdir()
        self.contexts.take(staged, place)

    async def _solve(
        self,
        request: BuildRequest,
        data: bytes,
        tell: Tell,
        hands: FileWorker,
        folder: Path,
        begun: list[Path],
    ) -> ImageRecord:
        dockerfile = await trio.to_thread.run_sync(read_dockerfile, data, request.file)
        host = self._images.platform
        platforms = request.platforms or (host,)

        async with AsyncExitStack() as stack:
            hold = stack.enter_context(self._images.holding())
            stack.enter_context(self._images.builds.sparing())
            site = BuildEnvironment(
                images=self._images,
                hands=hands,
                hold=hold,
                request=request,
                folder=folder,
                begun=begun,
                tell=tell,
            )
            bases = Bases(site)
            plans = [
                make_plan(
                    dockerfile,
                    target=request.target,
                    arguments=request.arguments,
                    platform=platform,
                    host=host,
                    contexts=bases.names,
                    is_classic=request.is_classic,
                    context_time=request.context_time,
                )
                for platform in platforms
            ]
            if request.question:
                raise Answered(answer(request.question, dockerfile, plans[0]))
            check(dockerfile)
            offers = None
            if request.cache_from or request.cache_to:
                offers = await stack.enter_async_context(open_caches(site))
            made, recipes, first = [], [], 1
            for plan in plans:
                solver = Solver(
                    site,
                    plan,
                    engine=self._engine,
                    bases=bases,
                    caches=self._caches,
                    turns=self._step_turns,
                    offers=offers,
                    first=first,
                )
                stack.callback(solver.close)
                made.append(await solver.run())
                for blob in made[-1].content:
                    hold(blob.digest)
                recipes.append(solver.recipes)
                first += solver.count
            if offers is not None:
                await write_caches(site, recipes, offers)
            if len(made) == 1:
                return made[0]
            return await self._images.join(
                made, request.names, request.index_annotations, request.is_kept, request.claim
            )

    async def usage(self) -> list[Usage]:
        return await measure(self._folder.parent, self._images)

    async def prune(self, asked: Pruning | None = None) -> dict[str, int]:
        """Remove what earlier builds have left, all unless *asked*; return the bytes by kind."""
        asked = asked or Pruning()
        await trio.to_thread.run_sync(self._sweep)
        await self._clean()
        caches = await trio.to_thread.run_sync(_uses, self._caches.idle())
        steps = self._images.step_uses
        used = sum(size for _, size in (*steps, *caches.values()))
        meant = [*(steps if STEPS in asked.kinds else ())]
        meant += caches.values() if CACHES in asked.kinds else ()
        now, free = time.time(), shutil.disk_usage(self._folder.parent).free
        age = asked.age_limit([(now - at, size) for at, size in meant], used, free)
        freed = dict.fromkeys(asked.kinds, 0)
        if CACHES in asked.kinds:
            async with self._caches.making:  # else a command could lose the one that it has made
                idle = set(self._caches.idle())
                old = {
                    path: size
                    for path, (at, size) in caches.items()
                    if path in idle and max(now - at, 0) >= age
                }
                for path in old:
                    await trio.to_thread.run_sync(self._put_away, path, [])
            freed[CACHES] = sum(old.values())
            await self._clean()
        if CONTEXTS in asked.kinds and age <= 0:
            freed[CONTEXTS] = await trio.to_thread.run_sync(self.contexts.remove_all)
        if STEPS in asked.kinds:  # last, since their list needs room on the disk
            freed[STEPS] = await self._images.forget_steps(older_than=age)
        return freed


async def _finally(work: Callable[[], object]) -> None:
    """Have *work* done in a thread, also for a build that was cancelled."""
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(work)


def _uses(folders: list[Path]) -> dict[Path, tuple[float, int]]:
    """Return when each was used last, and its bytes."""
    found = {}
    for folder in folders:
        with suppress(FileNotFoundError):  # a build has taken it meanwhile
            found[folder] = folder.stat().st_mtime, size_of(folder)
    return found
