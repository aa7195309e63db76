"""The reconciler keeps this host's kernel as the topology wants it.

One loop (run) owns the kernel. converge() hands it a topology and waits; the loop reads what is
there, plans, applies, and reads again until nothing differs. Every 30 seconds, when poked, and
when the kernel tells of another program's changes (monitor.py), it reads and mends everything;
after changes of rules alone, the host's own namespace.

A change of topology costs that change. What the kernel has is known from the change before: what
differs is done without a look, and only where that may have gone otherwise (plan.doubtful, or the
kernel refused something) is looked at again. What another program changes in a sandbox is found
when everything is read.
"""

from __future__ import annotations

import logging
import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from overlay.arp import Announcer
from overlay.backlog import RULES_A_STEP, Backlog, Step
from overlay.defaultbridge import members
from overlay.desired import Designer
from overlay.fastpath import can_cut_short
from overlay.fdthread import run_apart
from overlay.kernel import Failure, Memory, Pass
from overlay.linkup import LinkUpWatcher
from overlay.memo import Parts, bridges_of_host, changes, links_of, within
from overlay.modules import UNDOES_EARLY_DEMUX, is_since
from overlay.monitor import Monitor, OwnChanges
from overlay.naming import Naming, sandbox_port
from overlay.netns import run_in_netns
from overlay.nftables import has_legacy_tables, has_others
from overlay.plan import Create, Operation, doubtful, link_of, plan, touched
from overlay.resources import HOST, Namespace, Resource, Ruleset, Shortcut, ShortcutPort, Sysctl
from overlay.selfmanaged import SelfManaged
from overlay.staleflows import Survivors
from overlay.topology import (
    IPV6_EXTRA_BYTES,
    MTU_BYTES_MIN,
    VXLAN_OVERHEAD_BYTES,
    SandboxId,
    Topology,
    Underlay,
)

logger = logging.getLogger(__name__)

# The steps that the reconciler takes in the kernel, and what is said when they do not suffice.
#
# Sync: each runs in the thread of one Pass (kernel.py).


#: Operations that an error or a log line names.
NAMED_MAX = 3


class NotConverged(Exception):
    """The kernel is not as wanted: what differs still, and what it said.

    What is not named here is as wanted: one broken sandbox keeps no other from its network.
    """

    def __init__(self, operations: list[Operation], failures: list[Failure]) -> None:
        self.operations = tuple(operations)
        self.failures = tuple(failures)
        reasons = [f"{describe(f.operation)}: {f.reason}" for f in failures[:NAMED_MAX]]
        waiting = [describe(operation) for operation in operations[:NAMED_MAX]]
        super().__init__(
            f"{len(operations)} differences remain in the network ({'; '.join(reasons or waiting)})"
        )

    @property
    def namespaces(self) -> frozenset[str]:
        """Where something differs: ids of sandboxes, HOST, or an overlay's namespace."""
        return frozenset(operation.resource.namespace for operation in self.operations)

    def owners(self, sandboxes: Iterable[SandboxId]) -> frozenset[str]:
        """The same, but the port that one of the *sandboxes* has on a bridge counts as its own.

        Frames arrive without a new shortcut, too, so that counts for nobody.
        """
        by_port = {sandbox_port(sandbox): sandbox for sandbox in sandboxes}
        return frozenset(
            by_port.get(link_of(one.resource), one.resource.namespace)
            for one in self.operations
            if not (isinstance(one, Create) and isinstance(one.resource, Shortcut | ShortcutPort))
        )

    @property
    def misconfigured(self) -> dict[str, str]:
        """Namespaces for which a sysctl is wanted with a value that cannot be set, and which."""
        invalid = (failure.operation.resource for failure in self.failures if failure.is_invalid)
        return {
            one.namespace: f"the kernel does not take {one.value} for net/{one.name}"
            for one in invalid
            if isinstance(one, Sysctl)
        }

    @property
    def lacks_ports(self) -> bool:
        """Whether the host's own rules differ, which are what leads published ports anywhere."""
        resources = (operation.resource for operation in self.operations)
        return any(isinstance(r, Ruleset) and r.namespace == HOST for r in resources)


def look_and_mend(
    wanted: frozenset[Resource], scope: frozenset[str] | None, leeway: SelfManaged, kernel: Pass
) -> tuple[list[Operation], list[Failure]]:
    """Look, and do what differs; what differed is returned, and what was refused.

    In a namespace that cannot be read nothing is changed; it can still be removed.
    """
    found = kernel.read(wanted, scope)
    if skipped := kernel.unread:
        wanted, found = (
            frozenset(r for r in some if isinstance(r, Namespace) or r.namespace not in skipped)
            for some in (wanted, found)
        )
    operations = plan(wanted, found)
    if operations and leeway.notes:
        leeway.begin(operations)
        operations = plan(wanted, leeway.excuse(wanted, found))
    if not kernel.unread:
        return operations, kernel.apply(operations)
    gone = {operation.resource for operation in operations}
    unread = [
        Failure(Create(namespace), reason)
        for name, reason in kernel.unread.items()
        if (namespace := Namespace(name)) not in gone
    ]
    return operations + [f.operation for f in unread], kernel.apply(operations) + unread


def apply_blindly(
    operations: list[Operation], step: Step, leeway: SelfManaged, kernel: Pass
) -> tuple[list[Operation], frozenset[str]]:
    """Do *operations*; those in the sandboxes of *step* last, and only as far as it goes.

    Return what was done, and the namespaces in which that may have gone wrong.
    """
    leeway.begin(operations)
    later: dict[str, list[Operation]] = {sandbox: [] for sandbox in step.sandboxes}
    done: list[Operation] = []
    for operation in operations:
        later.get(operation.resource.namespace, done).append(operation)
    failures = kernel.apply(done)
    for sandboxes in step:
        some = [operation for sandbox in sandboxes for operation in later[sandbox]]
        failures += kernel.apply(some)
        done += some
    failed = (touched(failure.operation.resource) for failure in failures)
    return done, frozenset(kernel.doubted).union(*failed)


def forget(topology: Topology, keep: Survivors, step: Step, kernel: Pass) -> set[str]:
    """Have the host forget, and the sandboxes that *step* reaches; return those. Raises OSError."""
    done: set[str] = set()
    for sandboxes in step:
        kernel.forget(topology, keep, sandboxes if done else {HOST, *sandboxes})
        done.update(sandboxes)
    return done


def describe(operation: Operation) -> str:
    resource = operation.resource
    name = " ".join(str(part) for part in resource.key if part != HOST)
    return f"{type(operation).__name__.lower()} {name}"


# What callers ask of the reconciler's loop. All calls until it takes a request up share that one.


@dataclass(slots=True)
class Request:
    """What is asked of the loop, and the callers that wait for it.

    *topology* is the one to reach, None for the one that is wanted already; *everything* asks for
    a look at the whole kernel.
    """

    topology: Topology | None = None
    gives_way: Callable[[], bool] = lambda: False
    is_awaited: Callable[[], bool] = lambda: False
    everything: bool = False
    again: bool = False  # a second look at the host, for what was changed during the first
    done: trio.Event = field(default_factory=trio.Event)
    parts: Parts | None = None  # designed once for all of its steps
    operations: list[Operation] = field(default_factory=list)
    error: Exception | None = field(
        default_factory=lambda: RuntimeError("the reconciler was stopped meanwhile")
    )

    async def wait(self) -> None:
        """Return when it is granted, or raise why it is not."""
        await self.done.wait()
        if self.error is not None:
            raise self.error


#: Seconds from one look at the whole kernel to the next.
HEAL_SECONDS = 30.0
#: Changes put that look off, but only so many times as long: a task that keeps failing never rests.
HEALS_PUT_OFF_MAX = 4
#: Seconds from one look for which the kernel has given notice to the next: a firewall is loaded in
#: many steps, and some program may change it for ever.
NOTICE_SECONDS = 0.5
#: Seconds until notices are asked for again, after the kernel would not give them.
NOTICES_AGAIN_SECONDS = 30.0
#: Looks at the kernel for one request, and seconds before each of them if the kernel refused
#: something at the one before: it may still be busy with what is gone (a namespace is taken apart
#: in the background, and its VNI is free only then). Without refusals the first look finds work,
#: the second perhaps what went with a link that was made again, the third nothing.
ATTEMPT_PAUSES = (0.0, 0.05, 0.2, 0.5, 1.0)
#: /proc/self is the process: in a thread that wandered off, too.
OWN_NAMESPACE = Path("/proc/self/ns/net")
#: What Linux gives an Ethernet interface, until the real one is found.
UNDERLAY_MTU_BYTES = 1500
#: The kernel accepts no more for the links that we make (ETH_MAX_MTU); loopback has 65,536.
LINK_MTU_BYTES_MAX = 65_535


@dataclass(frozen=True, slots=True)
class Statistics:
    """*healed* counts operations that no change of topology asked for.

    *measured_mtu_bytes* is what this host's own interface has; *underlay_mtu_bytes* the least that
    is known of any host.
    """

    resources: int
    passes: int
    healed: int
    differing: int
    underlay_mtu_bytes: int
    last_pass_seconds: float
    measured_mtu_bytes: int


class Reconciler:
    """Keeper of this host's network.

    Args:
        run_dir: where the namespaces' files are kept (`netns/`); private to this host.
        prefix: of the names of everything that is made in the host's own namespace.
        host: that namespace; by default the process's own (its main thread's).
        on_other_mtu: is called when the host's interface is found to have another MTU.
        shortcuts: whether frames go past the bridges where the kernel can do that (fastpath.py).
    """

    def __init__(
        self,
        *,
        run_dir: Path,
        prefix: str = "swl",
        host: Path = OWN_NAMESPACE,
        heal_seconds: float = HEAL_SECONDS,
        on_other_mtu: Callable[[], None] = lambda: None,
        shortcuts: bool = True,
    ) -> None:
        self._may_cut = shortcuts
        self._on_other_mtu = on_other_mtu
        self._directory = run_dir / "netns"
        self._host = host
        self._naming = Naming(prefix)
        self._heal_seconds = heal_seconds
        self._memory = Memory()
        self._leeway = SelfManaged(run_dir / "leeway")
        self._topology: Topology | None = None
        self._remembered: Topology | None = None  # the one that the kernel's flows are of
        self._reserved: frozenset[tuple[str, int]] = frozenset()
        self._announcer = Announcer(self._directory)
        self._reopenings = LinkUpWatcher(self._directory, self._naming, self._look_at)
        self._designer = Designer(self._naming)
        self._backlog = Backlog()
        self._desired: Parts | None = None
        # Namespaces that may not be as is desired; None: all.
        self._unsure: frozenset[str] | None = None
        self._request: Request | None = None
        self._wake = trio.Event()
        self._changing = trio.Lock()  # held while we change the kernel
        self._notices: Monitor | None = None
        self._measured_mtu_bytes = self._underlay_mtu_bytes = UNDERLAY_MTU_BYTES
        self._measured_for: Underlay | None = None
        self._counts: Counter[str] = Counter()
        self._differing = 0
        self._differs: NotConverged | None = None  # how the last request ended
        self._last_pass_seconds = 0.0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the kernel as wanted until cancelled; the kernel is left as it is then."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._follow_notices)
            nursery.start_soon(self._announcer.run)
            nursery.start_soon(self._expect_firewall)
            task_status.started()
            await self._keep(nursery)

    async def _follow_notices(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Look at the whole kernel soon after another program has changed what is ours there."""
        make = partial(Monitor, self._naming, self._is_parent)
        subscribe = partial(run_in_netns, self._host, make)
        has_started, said = False, ""
        while True:
            try:
                with await self._in_thread(subscribe) as notices:
                    self._notices = notices
                    if has_started:
                        self._next_request().everything = True  # for what was not told meanwhile
                    else:
                        has_started = True
                        task_status.started()
                    await self._heed(notices)
            except Exception as exc:
                if (reason := self._memory.faults.reason_of(exc, "notices")) != said:
                    logger.warning("no notices of the network reason=%s", said := reason)
            finally:
                self._notices = None
            if not has_started:
                has_started = True
                task_status.started()
            await trio.sleep(NOTICES_AGAIN_SECONDS)

    def _is_parent(self, link: str) -> bool:
        """Whether a network is on that interface of the host, or on a VLAN of it."""
        networks = self._topology.networks if self._topology is not None else ()
        return any(one.parent == link or one.parent.startswith(f"{link}.") for one in networks)

    async def _heed(self, notices: Monitor) -> None:
        while True:
            await notices.wait()
            async with self._changing:
                told = notices.read()
                of_host = told.rules or told.lost_neighbour((self._desired or {}).values())
                if of_host:  # ports are dead meanwhile, and a thousand sandboxes take a second
                    self._doubt(HOST)
            if of_host or told.others:
                self._next_request().everything |= told.others
                await trio.sleep(NOTICE_SECONDS)

    async def _expect_firewall(self) -> None:
        """Look for a first firewall of iptables-legacy, of which the kernel gives no notice."""
        while True:
            # This includes the whole seconds, at which the daemon's other polls wake it anyway.
            await trio.sleep(NOTICE_SECONDS - trio.current_time() % NOTICE_SECONDS)
            if self._designer.tracks_vxlan or self._topology is None:
                continue
            with suppress(OSError, RuntimeError):  # the latter: no thread is to be had
                # A daemon is in the namespace already: threads would cost it 0.4 % of a core.
                if self._host == OWN_NAMESPACE:
                    is_there = has_legacy_tables()
                else:
                    look = partial(run_in_netns, self._host, has_legacy_tables)
                    is_there = await self._in_thread(look)
                if is_there:
                    self._next_request().everything = True

    async def _look_at(self, sandbox: str) -> None:
        async with self._changing:
            self._doubt(sandbox)
        self._next_request()

    async def _keep(self, nursery: trio.Nursery) -> None:
        looked_at = trio.current_time()
        while True:
            with trio.move_on_after(self._heal_seconds):
                await self._wake.wait()
            self._wake = trio.Event()
            request, self._request = self._request or Request(everything=True), None
            now = trio.current_time()
            if request.everything or now - looked_at >= HEALS_PUT_OFF_MAX * self._heal_seconds:
                request.everything, looked_at = True, now
            if request.topology is None and self._topology is None:
                request.error = None  # nothing was ever wanted
                request.done.set()
            else:
                async with self._changing:
                    await self._apply(request, nursery)
                    await self._suspect(request)

    async def _suspect(self, request: Request) -> None:
        """See to what the kernel told of while *request* was applied.

        Most are our own changes. But a firewall may have been loaded meanwhile: if it is not sure
        that all were, the host's namespace is looked at again.
        """
        if self._notices is None:
            return
        if not request.error and (request.again or not request.operations):
            return  # nothing was changed here, or all is well again: _follow_notices() sees to it
        try:
            told = self._notices.read(OwnChanges.by(request.operations))
            if told.deleted:  # a pair of interfaces is made from its bridge's end
                self._doubt(*bridges_of_host(self._desired or {}))
            if request.error:
                return  # it is tried again in any case
            others = told.others or told.lost_neighbour((self._desired or {}).values())
            if not (others or (told.rules and not await self._in_kernel(Pass.has_own_rules))):
                return
        except Exception as exc:
            self._memory.faults.reason_of(exc, "notices")  # anything may have been told
            if request.error:
                return
        self._doubt(HOST)
        if self._request is None:
            self._next_request().again = True

    def _doubt(self, *namespaces: str) -> None:
        if self._unsure is not None:
            self._unsure |= set(namespaces)

    async def converge(
        self,
        topology: Topology,
        gives_way: Callable[[], bool] = lambda: False,
        is_awaited: Callable[[], bool] = lambda: False,
    ) -> None:
        """Make *topology* the wanted one, and return when the kernel is so.

        run() must be running. A call that is overtaken by another returns when the later
        topology is reached. If *gives_way* says so it returns sooner, with sandboxes `behind`;
        while *is_awaited*, which another thread asks, it does so in the middle of a step.

        Raises:
            NotConverged: the kernel could not be brought there; it is tried again with every
                heal, since the topology stays the wanted one.
        """
        request = self._next_request()
        request.topology, request.gives_way, request.is_awaited = topology, gives_way, is_awaited
        await request.wait()

    @property
    def behind(self) -> frozenset[str]:
        """Sandboxes that lag behind the topology (backlog.py); converge() goes on with them."""
        return self._backlog.behind

    @property
    def with_old_rules(self) -> frozenset[str]:
        """Those of them that do not have the present virtual IPs yet."""
        return self._backlog.with_old_rules

    @contextmanager
    def given(self, namespace: str, descriptor: int) -> Iterator[None]:
        """Within the block, *namespace* is not made again but is the one of *descriptor*.

        So it can be owned by another user namespace. Only if it is made meanwhile.
        """
        self._memory.given[namespace] = descriptor
        try:
            yield
        finally:
            del self._memory.given[namespace]

    async def heal(self) -> int:
        """Look at the whole kernel now, put right what differs, return how many operations.

        run() does so by itself every 30 seconds.

        Raises:
            NotConverged: as converge().
        """
        return len((await self._look_at_all()).operations)

    async def mend(self) -> frozenset[Resource]:
        """As heal(), but return what was put right.

        Nothing if the same pass has followed a topology: its changes would look like damage.
        """
        request = await self._look_at_all()
        return frozenset(() if request.topology else (one.resource for one in request.operations))

    async def _look_at_all(self) -> Request:
        request = self._next_request()
        request.everything = True
        await request.wait()
        return request

    async def wanted(self) -> frozenset[Resource]:
        """Return what the kernel was last to have, once no change is under way."""
        async with self._changing:
            return await self._in_thread(partial(within, self._desired or {}, None))

    async def remove_all(self) -> None:
        """Remove everything of ours from this host: links, namespaces, tables, rules, routes.

        For a host that leaves the cluster; run() must not be running.

        Raises:
            NotConverged: something would not go.
        """
        self._topology = self._desired = self._unsure = None
        await self._reach(frozenset(), None)
        await self._in_thread(partial(self._leeway.note, {}, there=()))
        await self._in_kernel(Pass.restore)

    def statistics(self) -> Statistics:
        return Statistics(
            resources=sum(map(len, (self._desired or {}).values())),
            passes=self._counts["passes"],
            healed=self._counts["healed"],
            differing=self._differing,
            underlay_mtu_bytes=self._underlay_mtu_bytes,
            last_pass_seconds=self._last_pass_seconds,
            measured_mtu_bytes=self._measured_mtu_bytes,
        )

    def _next_request(self) -> Request:
        """Return the request that the loop takes up next: the same for all calls before that."""
        if self._request is None:
            self._request = Request()
        self._wake.set()
        return self._request

    async def _apply(self, request: Request, nursery: trio.Nursery) -> None:
        if request.topology is not None:
            known = self._topology
            if known is None or known.underlay != request.topology.underlay:
                request.everything = True  # also to measure
            self._topology = request.topology
        if request.everything:
            self._unsure = None
        assert self._topology is not None
        try:
            request.error = await self._try(self._topology, request)
            await self._forget(self._topology, request)
            while self.behind and not self._pauses(request):
                if self.with_old_rules:
                    request.error = await self._try(self._topology, request)
                await self._forget(self._topology, request)
            await self._announcer.follow(self._topology)
            await self._reopenings.follow(self._topology, nursery)
        except Exception as exc:
            # Waiting callers are told, and the next look is at everything: this loop is shared.
            self._memory.faults.reason_of(exc, "all")
            request.error, self._unsure = exc, None
        finally:
            request.done.set()

    def _pauses(self, request: Request) -> bool:
        if request.topology is None:  # a look leaves the rules to the next converge()
            return bool(self._request or self.with_old_rules)
        return request.gives_way()

    async def _try(self, topology: Topology, request: Request) -> NotConverged | None:
        had_firewall = self._designer.tracks_vxlan
        try:
            operations = await self._converge(topology, request)
        except NotConverged as exc:
            if str(exc) != str(self._differs):
                logger.warning("network not converged %s", exc)
            self._differs = exc
            await self._hand_over(topology, exc.namespaces)
            return exc
        self._differs = None
        await self._hand_over(topology, frozenset())
        request.operations += operations
        if operations and request.topology is None:
            self._counts["healed"] += len(operations)
            if len(operations) == 1 and self._designer.tracks_vxlan != had_firewall:
                logger.info("network rules adapted has_firewall=%s", not had_firewall)
            else:
                first = describe(operations[0])
                logger.warning("network healed operations=%d first=%s", len(operations), first)
        return None

    async def _hand_over(self, topology: Topology, differing: frozenset[str]) -> None:
        """Leave what is done to the sandboxes that manage it themselves, or ever have."""
        assert self._desired is not None
        notes = self._leeway.notes
        there = {str(s.id) for s in topology.sandboxes if s.manages_itself or s.id in notes}
        if there or notes:
            done = {sandbox: links_of(self._desired, sandbox) for sandbox in there - differing}
            await self._in_thread(partial(self._leeway.note, done, there=there))

    async def _forget(self, topology: Topology, request: Request) -> None:
        """Make the kernel forget what it remembers of the topology before (staleflows.py)."""
        old, self._remembered = self._remembered, topology
        choose = partial(self._backlog.next_to_forget, old, topology, request.is_awaited)
        if (due := await self._in_thread(choose)) is None:
            return
        try:
            self._backlog.note_forgotten(await self._in_kernel(partial(forget, topology, *due)))
        except OSError as exc:
            self._backlog.forget_later(due[0])
            logger.warning("old connections not ended error=%s", exc)

    async def _converge(self, topology: Topology, request: Request) -> list[Operation]:
        if self._desired is None:
            self._designer.care = await self._in_kernel(Pass.care)
            self._designer.filters_bridges = await self._in_kernel(Pass.filters_bridges)
            self._designer.undoes_early_demux = is_since(UNDOES_EARLY_DEMUX, os.uname().release)
            self._designer.has_shortcuts = self._may_cut and await self._in_thread(can_cut_short)
        if self._designer.can_copy is None and len(members(topology)) > 1:
            self._designer.can_copy = await self._in_kernel(Pass.can_copy)
        if self._unsure is None or topology.underlay != self._measured_for:
            await self._measure(topology)
        if looks_at_host := self._unsure is None or HOST in self._unsure:
            self._designer.tracks_vxlan = await self._in_thread(self._has_firewall)
        if looks_at_host or (topology.forwards_ipv6 and 6 not in self._designer.routed):
            self._designer.routed = await self._in_kernel(lambda k: k.mind_forwarding(topology))
        if looks_at_host or topology.ports != self._reserved:
            await self._in_kernel(lambda kernel: kernel.reserve_ports(topology))
            self._reserved = topology.ports
        known, unsure = self._desired, self._unsure
        # Runs in a worker thread while the loop waits for it: with many tasks it takes a while, in
        # which the daemon must not miss its heartbeats.
        wanted = self._desired = await self._in_thread(partial(self._design, topology, request))
        done: list[Operation] = []
        if known is None or unsure is None:
            self._unsure = None  # until it is known better
        else:
            stale, missing = changes(known, wanted)
            self._unsure = unsure | {r.namespace for r in stale | missing}
            step = self._backlog.step_of_rules(request.is_awaited)
            done, unsure, left = await self._change(stale, missing, unsure, step)
            wanted = self._desired = self._backlog.put_back(known, wanted, left)
            self._unsure = unsure
        if unsure is None or unsure:
            done += await self._reach(within(wanted, unsure), unsure)
        self._unsure = frozenset()
        return done

    def _design(self, topology: Topology, request: Request) -> Parts:
        if request.parts is None:
            mtu_bytes = self._underlay_mtu_bytes
            request.parts = self._designer.design(self._leeway.as_ever(topology), mtu_bytes)
        following = RULES_A_STEP if request.topology else 0
        return self._backlog.next_rules(self._desired or {}, request.parts, following)

    def _has_firewall(self) -> bool:
        try:
            return run_in_netns(self._host, partial(has_others, self._naming.prefix))
        except OSError:
            return True

    async def _change(
        self,
        stale: frozenset[Resource],
        missing: frozenset[Resource],
        unsure: frozenset[str],
        step: Step,
    ) -> tuple[list[Operation], frozenset[str], set[str]]:
        """Do what leads from what is known to what is wanted, but not in the namespaces *unsure*.

        Return what was done, the namespaces to look at now, and those that *step* did not reach.
        """
        stale, missing = (
            frozenset(r for r in some if r.namespace not in unsure) for some in (stale, missing)
        )
        operations = plan(missing, stale)
        if not operations:
            return [], unsure, set()
        started = trio.current_time()
        work = partial(apply_blindly, operations, step, self._leeway)
        done, refused = await self._in_kernel(work)
        self._counts["passes"] += 1
        self._last_pass_seconds = trio.current_time() - started
        left = {o.resource.namespace for o in operations} - {o.resource.namespace for o in done}
        return done, unsure | refused | doubtful(done), left

    async def _measure(self, topology: Topology) -> None:
        """Find the underlay's MTU, or keep what it was while no interface has the address."""
        underlay = self._measured_for = topology.underlay
        address, known = underlay.local_address or underlay.address, underlay.mtu_bytes
        measured = await self._in_kernel(lambda kernel: kernel.mtu_bytes_of(address))
        if measured and measured != self._measured_mtu_bytes:
            self._measured_mtu_bytes = measured
            self._on_other_mtu()
        mtu_bytes = min(self._measured_mtu_bytes, known or self._measured_mtu_bytes)
        if address.version == 6:
            mtu_bytes -= IPV6_EXTRA_BYTES
        mtu_bytes = usable_mtu_bytes(mtu_bytes)
        if mtu_bytes != self._underlay_mtu_bytes:
            logger.info("underlay mtu changed bytes=%d", mtu_bytes)
            self._underlay_mtu_bytes = mtu_bytes

    async def _reach(
        self, wanted: frozenset[Resource], scope: frozenset[str] | None
    ) -> list[Operation]:
        """Bring the namespaces of *scope* (None: all) to *wanted*, and return what that took.

        Everybody waits for this. So there is no pause for a namespace for which pauses did not
        help the last time, or where the kernel has called something invalid.
        """
        hopeless = set(self._differs.namespaces if self._differs else ())
        done: list[Operation] = []
        failures: list[Failure] = []
        for pause in ATTEMPT_PAUSES:
            hopeless |= {f.operation.resource.namespace for f in failures if f.is_invalid}
            may_pass = any(f.operation.resource.namespace not in hopeless for f in failures)
            await trio.sleep(pause if may_pass else 0)
            started = trio.current_time()
            step = partial(look_and_mend, wanted, scope, self._leeway)
            operations, failures = await self._in_kernel(step)
            self._counts["passes"] += 1
            self._last_pass_seconds = trio.current_time() - started
            self._differing = len(operations)
            if not operations:
                return done
            done += operations
        raise NotConverged(operations, failures)

    async def _in_kernel[T](self, work: Callable[[Pass], T]) -> T:
        def run_pass() -> T:
            with Pass(self._directory, self._host, self._naming, self._memory) as kernel:
                return work(kernel)

        return await self._in_thread(partial(run_apart, run_pass))

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        # Not abandoned when cancelled: a pass ends before the next one begins.
        return await trio.to_thread.run_sync(work)


def usable_mtu_bytes(underlay_mtu_bytes: int) -> int:
    """Return the MTU nearest to it with which networks can be made.

    They have what every host must accept at least, so that TCP works. Where the underlay has less
    (some radio links have 100), the kernel sends their packets in fragments.
    """
    least = MTU_BYTES_MIN + VXLAN_OVERHEAD_BYTES
    return min(max(underlay_mtu_bytes, least), LINK_MTU_BYTES_MAX)
