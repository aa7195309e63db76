"""Doing what a plan asks for: stages side by side, each step once.

A Trio shell around plan.py and evaluation.py. Files are the hands' matter (worker.py), commands the
engine's (run.py), and layers the image store's. A step's key is made of all that it depends on:
the layers and commands below it, its own words, and the content of the files that it takes. A step
with a known key is not run again.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

from swarmlet.build import fileops
from swarmlet.build.bases import Bases, can_run, resolve_base, resolve_bases
from swarmlet.build.cacheconfig import INLINE, write_inline
from swarmlet.build.cachekeys import Recipes
from swarmlet.build.copying import Transfer
from swarmlet.build.downloads import is_link
from swarmlet.build.environment import BuildEnvironment
from swarmlet.build.errors import BuildError
from swarmlet.build.evaluation import Evaluated, Folder, Step, count_layers, evaluate
from swarmlet.build.instructions import Copy, Run
from swarmlet.build.mounts import Caches, Mounter
from swarmlet.build.plan import SCRATCH, Plan, Stage
from swarmlet.build.progress import Began, Ended, Planned, Said, Vertex
from swarmlet.build.request import EMPTY_WARNING, HOST_NETWORK, HOST_WARNING, INSECURE, BuildRequest
from swarmlet.build.run import USUAL_HOSTNAME, command, config_of, placed, with_devices
from swarmlet.build.snapshot import Snapshot, snapshot_of
from swarmlet.build.worker import FileWorker
from swarmlet.engine.engine import Engine
from swarmlet.engine.files.rootfs import Folder as FolderView
from swarmlet.engine.files.rootfs import Stored
from swarmlet.engine.spec import DEFAULT_PATH
from swarmlet.images.builds import Done, chain_of, no_claim
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.config import ImageConfig, encode_config
from swarmlet.images.errors import ImageError
from swarmlet.images.manifest import Descriptor, Platform, plain_platform
from swarmlet.images.shellwords import Budget
from swarmlet.util.waiting import Turns

if TYPE_CHECKING:
    from swarmlet.build.remotecache import Offers

#: Part of every key: raise it when steps come to mean something else.
VERSION = 6
#: Stages of one build that work at a time: a generated Dockerfile may have hundreds.
STAGES_AT_ONCE = 16


class Solver:
    """Builds one plan, for one platform."""

    def __init__(
        self,
        site: BuildEnvironment,
        plan: Plan,
        *,
        engine: Engine,
        bases: Bases,
        caches: Caches,
        turns: Turns,
        offers: Offers | None,
        first: int,
    ) -> None:
        """*offers* are the steps of `--cache-from`, *first* the number of the first step."""
        self._site = site
        self._images = site.images
        self._engine = engine
        self._hands = site.hands
        self._hold = site.hold
        self._request = site.request
        self._plan = plan
        self._folder = site.folder
        self._tell = site.tell
        self._platform: Platform = site.images.platform
        self._bases = bases
        self._first = first
        self._evaluated: dict[int, Evaluated] = {}
        self._layer_counts: dict[int, int] = {}
        self._budget = Budget()
        self._built: dict[int, Snapshot] = {}
        self._ended = {stage.number: trio.Event() for stage in plan.stages}
        self._working = trio.CapacityLimiter(STAGES_AT_ONCE)
        self._vertices: dict[tuple[int, int], Vertex] = {}
        self._latest = plan.epoch
        self._turns = turns
        self._caches = caches
        self._mounter = Mounter(self, caches)
        self._offers = offers
        self.recipes = Recipes(self, plan, self._evaluated)
        #: What steps take that does not come from a stage, and the digest of it.
        self._brought: dict[int, tuple[Transfer, ...]] = {}
        self._digests: dict[tuple[Transfer, ...], str] = {}

    async def run(self) -> ImageRecord:
        """Raises BuildError, ImageError."""
        # The trigger of a base may take from a stage that was not needed so far.
        while new := [one for one in self._plan.needed if one.number not in self._evaluated]:
            await resolve_bases(self._bases, self._plan, new)
            for stage in new:
                await self._evaluate(stage)
        await self._show_plan()
        await self.recipes.write()
        await self.recipes.look(self._plan.target)
        runs = [
            (step.work, self.is_anew(stage))
            for stage in self._plan.needed
            for step in self._evaluated[stage.number].steps
            if isinstance(step.work, Run)
        ]
        async with self._caches.claim(runs), trio.open_nursery() as nursery:
            for stage in self._plan.needed:
                if stage.number in self.recipes.known:
                    nursery.start_soon(self._build_stage, stage)
                else:
                    await self._pass_over(stage)
        target = self._plan.target.number
        snapshot, config = self._built[target], self._evaluated[target].config
        if self._request.platforms:  # whatever its base says
            own = plain_platform(self._plan.platform)
            config = replace(config, os=own.os, architecture=own.architecture, variant=own.variant)
        config = replace(config, labels={**config.labels, **self._request.labels})
        is_only_said = snapshot.said is not None and (snapshot.said or self._request.labels)
        if is_only_said and self._request.is_classic and snapshot.created and self._latest is None:
            made = await self._first_made(snapshot, encode_config(config).decode())
            snapshot = snapshot.dated(made)
        config = replace(
            config,
            created=snapshot.created or await self._first_made(snapshot),
            diff_ids=snapshot.diff_ids,
            history=snapshot.history,
        )
        extras = {}
        if any(place.is_inline for place in self._request.cache_to):
            extras[INLINE] = write_inline(self.recipes.records(whole=False))
        is_result = len(self._request.platforms) < 2
        names = self._request.names if is_result else ()
        is_kept = is_result and self._request.is_kept
        claim = self._request.claim if is_result else no_claim
        return await self._images.make(
            config, snapshot.layers, names, extras, self._request.annotations, is_kept, claim
        )

    def close(self) -> None:
        """Free the steps now: these two refer back to it, and cycles are collected rarely."""
        del self.recipes, self._mounter

    @property
    def count(self) -> int:
        """How many steps were planned."""
        return len(self._vertices)

    def _moment(self) -> str:
        """What a step that is done now says of its time."""
        now = datetime.now(UTC)
        if self._latest is not None:
            now = datetime.fromtimestamp(self._latest, UTC)
        return now.isoformat().replace("+00:00", "Z")

    async def _first_made(self, snapshot: Snapshot, *more: str) -> str:
        """The time of an image that no step gives one: kept, so that it has the same id again."""
        history = [entry.created_by for entry in snapshot.history]
        key = self._key("made", snapshot.chain, history, *more)
        done = self._known(self._plan.target, key) or await self._keep(key, snapshot, None)
        return done.created

    # Before the first step.

    async def _evaluate(self, stage: Stage) -> None:
        arguments: Mapping[str, str] = {}
        if stage.base is not None:
            base = self._evaluated[stage.base].config
            arguments = self._evaluated[stage.base].arguments
        elif stage.image == SCRATCH:
            own = stage.platform
            base = ImageConfig(own.architecture, own.os, own.variant, working_dir="/")
        else:
            base = self._bases.image(stage.image, stage.platform).config
        if not any(entry.startswith("PATH=") for entry in base.env):
            base = replace(base, env=(DEFAULT_PATH, *base.env))
        # Each instruction reads all variables so far: thousands of them take seconds.
        given = (self._plan, stage, base, arguments, self._budget)
        evaluated = await trio.to_thread.run_sync(evaluate, *given)
        below = len(base.diff_ids) if stage.base is None else self._layer_counts[stage.base]
        self._layer_counts[stage.number] = count_layers(evaluated.steps, below)
        evaluated = await with_devices(evaluated, self._request.allowed, self._site.note)
        allows_host = HOST_NETWORK in self._request.allowed or self._request.network == "host"
        for step in evaluated.steps:
            is_insecure = isinstance(step.work, Run) and step.work.security == "insecure"
            if is_insecure and INSECURE not in self._request.allowed:
                raise step.source.fail(f"--security=insecure needs --allow {INSECURE}")
            if isinstance(step.work, Run) and step.work.network == "host" and not allows_host:
                await self._site.note(HOST_WARNING.format(line=step.source.line))
            if isinstance(step.work, Copy) and step.work.has_empty_source:
                await self._site.note(EMPTY_WARNING.format(line=step.source.line))
            if isinstance(step.work, Run) and not can_run(self._platform, base.platform):
                emulator = "install qemu-user-static, or " if base.os == "linux" else ""
                raise step.source.fail(
                    f"this node ({self._platform}) cannot run programs for {base.platform}; "
                    f"{emulator}run the command in a stage FROM "
                    "--platform=$BUILDPLATFORM and copy what it makes"
                )
        self._evaluated[stage.number] = evaluated
        for number in self._taken_by(stage) - stage.needs:
            self._plan = self._plan.needing(self._plan.stages[number])

    def _taken_by(self, stage: Stage) -> set[int]:
        """The stages that it takes files from, also by a trigger of its base."""
        steps = self._evaluated[stage.number].steps
        return {number for step in steps for number in self.recipes.taken(stage, step)}

    async def _show_plan(self) -> None:
        vertices: list[Vertex] = []
        for stage in self._plan.needed:
            texts = [(stage.source.source.text, True)]
            texts += [
                (step.source.text, step.work is not None)
                for step in self._evaluated[stage.number].steps
            ]
            for place, (text, works) in enumerate(texts):
                title = stage.title
                if len(self._request.platforms) > 1:
                    title = f"{stage.platform} {title}"
                vertex = Vertex(len(vertices) + self._first, title, text, works)
                self._vertices[stage.number, place] = vertex
                vertices.append(vertex)
        for warning in self._plan.warnings:
            await self._site.note(warning)
        await self._tell(Planned(tuple(vertices)))

    # What is known (cachekeys.py).

    def start_of(self, stage: Stage) -> Snapshot:
        if stage.image == SCRATCH:
            return Snapshot()
        return snapshot_of(self._bases.image(stage.image, stage.platform))

    def is_anew(self, stage: Stage) -> bool:
        named = {name.lower() for name in self._request.no_cache_of}
        return self._request.no_cache or bool(named & {stage.name, str(stage.number)})

    async def name(self, stage: Stage, place: int, below: str) -> str:
        step = self._evaluated[stage.number].steps[place]
        try:
            return await self._name(stage, step, below)
        except (BuildError, ImageError) as error:
            number = self._vertices[stage.number, place + 1].number
            await self._tell(Began(number))
            await self._tell(Ended(number, error=str(error)))
            raise placed(error, step) from error

    async def _name(self, stage: Stage, step: Step, below: str) -> str:
        match step.work:
            case Copy() as copy if copy.origin:
                if not (origin := await self._name_origin(stage, copy.origin)):
                    return ""
                content = json.dumps([origin, copy.sources, copy.exclude])
                return self._key("on", below, self._copy_key(below, content, copy))
            case Copy() as copy:
                async with AsyncExitStack() as stack:
                    self._brought[id(step)] = await self._transfers(stage, copy, stack)
                key = self._copy_key(below, await self.digest(self._brought[id(step)]), copy)
                return self._key("on", below, key)  # the key of COPY --link has nothing below it
            case Run() as run:
                seen = await self._mounter.describe(run, partial(self._name_origin, stage))
                return self._run_key(below, step, run, seen) if seen else ""
            case Folder(path):
                return self._key("folder", below, path, step.config.user)
        raise AssertionError(step.work)

    async def _name_origin(self, stage: Stage, name: str) -> str:
        """Return what stands for the files of the stage or image *name*; "" if nothing does."""
        if (found := self._plan.find(name, stage.number)) is not None:
            return self.recipes.of_whole(found.number)
        if name == SCRATCH:
            return SCRATCH
        await resolve_base(self._bases, self._plan, name, stage)
        if (folder := self._bases.folder(name)) is not None:
            whole = Transfer(origin=FolderView(str(folder)), sources=(".",), target="/")
            return await self.digest((whole,))
        return str(snapshot_of(self._bases.image(name, self._plan.platform)).chain)

    def recall(self, recipe: str, before: Snapshot, sources: frozenset[str]) -> Done | None:
        done = self.recipes.used.get(recipe) or self._images.builds.find(recipe)
        if done is not None and before.fits(done):
            return done if sources <= done.sources or recipe in self.recipes.used else None
        done = self._offers.find(recipe, before) if self._offers is not None else None
        return replace(done, sources=sources) if done is not None and before.fits(done) else None

    def peek(self, recipe: str) -> Done | None:
        return self._images.builds.peek(recipe)

    async def bring(self, layer: Descriptor) -> bool:
        if self._hold(layer.digest):
            return True
        return self._offers is not None and await self._offers.bring(layer)

    # Stages.

    async def _pass_over(self, stage: Stage) -> None:
        """Tell of a stage that need not be built, since all that takes from it is known."""
        for place in range(len(self._evaluated[stage.number].steps) + 1):
            number = self._vertices[stage.number, place].number
            await self._tell(Began(number))
            await self._tell(Ended(number, cached=place > 0))

    async def _build_stage(self, stage: Stage) -> None:
        # All of them first: they may need the place that it would wait in.
        for number in (stage.needs | self._taken_by(stage)) & self.recipes.known.keys():
            await self._ended[number].wait()
        async with self._working:
            self._built[stage.number] = await self._do_steps(stage)
        self._ended[stage.number].set()

    async def _do_steps(self, stage: Stage) -> Snapshot:
        first = self._vertices[stage.number, 0]
        await self._tell(Began(first.number))
        snapshot = self.start_of(stage) if stage.base is None else self._built[stage.base]
        await self._tell(Ended(first.number))
        known = self.recipes.known[stage.number]
        for place, step in enumerate(self._evaluated[stage.number].steps, 1):
            number = self._vertices[stage.number, place].number
            await self._tell(Began(number))
            try:
                if place <= len(known):
                    done, was_cached = known[place - 1], step.work is not None
                else:
                    done, was_cached = await self._do(stage, step, snapshot, number)
                    done = done and replace(done, sources=self.recipes.sources_of(stage, step))
            except (BuildError, ImageError) as error:
                await self._tell(Ended(number, error=str(error)))
                raise placed(error, step) from error
            if done is not None and (recipe := self.recipes.of(stage, place - 1)):
                self._images.builds.remember(recipe, done)
                self.recipes.used[recipe] = done
            snapshot = snapshot.after(step, done)
            if done is not None and isinstance(step.work, Run):
                ran = done.created
                if self._latest is not None:  # then all have the same time
                    ran = await self._name(stage, step, snapshot.ran)
                snapshot = replace(snapshot, ran=ran)
            await self._tell(Ended(number, was_cached))
        return snapshot

    async def _do(
        self, stage: Stage, step: Step, snapshot: Snapshot, number: int
    ) -> tuple[Done | None, bool]:
        """Return what the step comes to, and whether that was known."""
        match step.work:
            case None:
                return None, False
            case Folder(path):
                key = self._key("folder", snapshot.chain, path, step.config.user)
            case Copy() as copy:
                return await self._copy(stage, step, copy, snapshot)
            case Run() as run:
                return await self._run(stage, step, run, snapshot, number)
        async with AsyncExitStack() as stack:
            if done := await self._take_turn(stage, key, stack):
                return done, True
            disk = await stack.enter_async_context(self.disk(snapshot))
            file = self._site.new_layer()
            words = (disk, path, step.config.user, str(file), self._latest)
            packed = await self._hands.call(fileops.make_folder, *words)
            return await self._keep(key, snapshot, packed), False

    async def _copy(
        self, stage: Stage, step: Step, copy: Copy, snapshot: Snapshot
    ) -> tuple[Done, bool]:
        base = Snapshot() if copy.link else snapshot
        async with AsyncExitStack() as stack:
            transfers = self._brought.get(id(step))
            if transfers is None:
                transfers = await self._transfers(stage, copy, stack)
            key = self._copy_key(base.chain, await self.digest(transfers), copy)
            if done := await self._take_turn(stage, key, stack):
                return done, True
            disk = await stack.enter_async_context(self.disk(base))
            file = self._site.new_layer()
            packed = await self._hands.call(fileops.copy, transfers, disk, str(file), self._latest)
            if packed is not None and copy.link:
                packed = replace(packed, tree="")  # where it is unpacked depends on what is below
            return await self._keep(key, base, packed), False

    async def _transfers(
        self, stage: Stage, copy: Copy, stack: AsyncExitStack
    ) -> tuple[Transfer, ...]:
        """Return what is taken from where; what *stack* holds must stay until it is done."""
        plain = Transfer(
            origin=FolderView(str(self.context)),
            sources=copy.sources,
            target=copy.target,
            owner=copy.owner,
            mode=copy.mode,
            parents=copy.parents,
            exclude=copy.exclude,
            unpack=copy.is_add and copy.unpack is not False,
        )
        found = []
        links = [source for source in copy.sources if copy.is_add and is_link(source)]
        files = tuple(source for source in copy.sources if source not in links)
        many = len(links) + len(files) + len(copy.heredocs) > 1
        if copy.origin:
            origin = await stack.enter_async_context(self.view(stage, copy.origin))
            plain = replace(plain, origin=origin, names_owners=True)
        if files:
            found.append(replace(plain, sources=files, is_one_of_many=many))
        if links or copy.heredocs:
            made = self.new_folder("inline")
            texts = {doc.name: doc.content for doc in copy.heredocs}
            how = (copy.target, copy.checksum, copy.keep_git_dir)
            whole = [await self._request.with_token(link) for link in links]
            names = await self._hands.call(fileops.bring, str(made), texts, whole, *how)
            unpacks = copy.unpack is True and bool(links)
            inline = replace(plain, origin=FolderView(str(made)), sources=names, unpack=unpacks)
            found.append(replace(inline, is_one_of_many=many, names_owners=False))
        if copy.checksum and not links:  # else it is theirs, and was checked as they came
            await self._hands.call(fileops.verify, found, copy.checksum)
        return tuple(found)

    async def _run(
        self, stage: Stage, step: Step, run: Run, snapshot: Snapshot, number: int
    ) -> tuple[Done, bool]:
        if not (snapshot.layers or run.mounts):
            raise BuildError("there is no file to run in an empty image: COPY one first")
        async with AsyncExitStack() as stack:
            mounts = await self._mounter.look(stage, run, stack)
            config = config_of(step, run, self._request, self._plan.arguments)
            key = self._run_key(f"{snapshot.chain}{snapshot.ran}", step, run, mounts.key)
            if done := await self._take_turn(stage, key, stack):
                return done, True
            mounted = await stack.enter_async_context(self._mounter.mount(mounts))
            digest = stack.enter_context(
                self._images.builds.draft(
                    snapshot.layers, snapshot.diff_ids, self._platform.architecture
                )
            )
            config = replace(
                config,
                image=digest,
                mounts=mounted.points,
                env=(*config.env, *mounted.env),
            )

            async def say(piece: bytes) -> None:
                await self._tell(Said(number, piece))

            secrets = (mounted.files, mounted.variables)
            async with command(self._engine, config, *secrets, say) as disk:
                file = self._site.new_layer()
                places = tuple(point.target for point in mounted.points)
                places += tuple(one.path for one in mounted.files)
                packed = await self._hands.call(
                    fileops.pack_run, disk, places, str(file), self._latest
                )
                # What it wrote is moved to the layers, before the container is removed.
                return await self._keep(key, snapshot, packed), False

    # Steps that are known.

    def _key(self, *words: Any) -> str:
        text = json.dumps([VERSION, self._latest, *words], default=str)
        return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()

    def _copy_key(self, below: str | None, content: str, copy: Copy) -> str:
        how = [copy.target, copy.owner, copy.mode, copy.parents, copy.unpack, copy.is_add]
        if copy.is_add and any(map(is_link, copy.sources)):
            how.append("fetched")  # the same archive is unpacked if it is of the context
        return self._key("copy", None if copy.link else below, content, *how)

    def _run_key(self, below: str | None, step: Step, run: Run, seen: str) -> str:
        config = config_of(step, run, self._request, self._plan.arguments)
        words: list[Any] = [config.argv, run.line if run.is_script else "", step.config.env]
        words += [dict(step.arguments), config.user, config.directory, config.network]
        words += [config.hosts, run.security, seen]
        if run.devices:
            words.append([device.name for device in run.devices])
        if config.hostname != USUAL_HOSTNAME:
            words.append(config.hostname)
        return self._key("run", below, *words)

    async def digest(self, transfers: tuple[Transfer, ...]) -> str:
        """Return a digest of all that *transfers* bring."""
        if transfers not in self._digests:
            self._digests[transfers] = await self._hands.call(fileops.digest, transfers)
        return self._digests[transfers]

    async def _take_turn(self, stage: Stage, key: str, stack: AsyncExitStack) -> Done | None:
        """Wait for whoever does the same step, and return what is known of it then.

        Of two results only one is kept: the other's image would get a new id with its next build.
        """
        if not self.is_anew(stage):
            await stack.enter_async_context(self._turns.take(key))
        return self._known(stage, key)

    def _known(self, stage: Stage, key: str) -> Done | None:
        if self.is_anew(stage):
            return None
        done = self._images.builds.find(key)
        if done is not None and done.layer is not None and not self._hold(done.layer.digest):
            return None  # it was removed a moment ago
        return done

    async def _keep(self, key: str, base: Snapshot, packed: fileops.Packed | None) -> Done:
        if packed is None:
            done = Done(None, None, base.chain, self._moment())
        else:
            self._hold(packed.layer.digest)
            await self._images.take_layer(Path(packed.path), packed.layer.digest)
            chain = chain_of((*base.diff_ids, packed.diff_id))
            done = Done(packed.layer, packed.diff_id, chain, self._moment())
            if packed.tree and chain is not None:
                tree = (Path(packed.tree), chain, packed.size, packed.entries)
                await trio.to_thread.run_sync(self._images.builds.take_tree, *tree)
        self._images.builds.remember(key, done)
        return done

    # Roots.

    @property
    def context(self) -> Path:
        return self._folder / "context"

    @property
    def hands(self) -> FileWorker:
        return self._hands

    @property
    def request(self) -> BuildRequest:
        return self._request

    def new_folder(self, kind: str) -> Path:
        return self._site.new_folder(kind)

    @asynccontextmanager
    async def disk(self, snapshot: Snapshot) -> AsyncIterator[Stored]:
        """Give the files of *snapshot*, with a writable layer above them."""
        with self._images.builds.draft(
            snapshot.layers, snapshot.diff_ids, self._platform.architecture
        ) as digest:
            yield self._stored([str(path) for path in reversed(await self._images.unpack(digest))])

    def _stored(self, layers: Sequence[str]) -> Stored:
        place = self.new_folder("place")
        upper = place.with_name(f"{place.name}.upper")
        return Stored(layers=tuple(layers), place=str(place), upper=str(upper))

    @asynccontextmanager
    async def view(self, stage: Stage, name: str) -> AsyncIterator[Stored | FolderView]:
        """Give the files of what `from=` names in *stage*: an earlier stage, or an image."""
        found = self._plan.find(name, stage.number)
        if found is not None:
            await self._ended[found.number].wait()
            snapshot = self._built[found.number]
        elif name == SCRATCH:
            snapshot = Snapshot()
        else:
            await resolve_base(self._bases, self._plan, name, stage)
            if (folder := self._bases.folder(name)) is not None:
                yield FolderView(str(folder))
                return
            snapshot = snapshot_of(self._bases.image(name, self._plan.platform))
        async with self.disk(snapshot) as disk:
            yield replace(disk, upper="")
