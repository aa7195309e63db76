"""What the managers decide: which tasks there are, where they run, and who is still there.

The problem. Users say what they want; nodes come, go, fill up and fall silent. The leader has to
turn the specs into work for the nodes, again and again, also when it takes over from another
leader in the middle of a change.

The life of a task
    1. orchestrator.py sees a service with a slot that no task fills, and decides NewTask
       (slots.py; for the runs of a job, jobs.py).
    2. scheduler.py finds a node for it: the least loaded (ranking.py) of those that
       filters.py allows; or it says in words why there is none, which `service ps` shows. A replica
       stays on the node that has its data (bindings.py), and so does a pinned one
       (stickynodes.py). On mixed processors its image counts, too (imageplatforms.py).
       A task with a replicated volume runs where replication.py has put that volume's writer.
    3. changes.py makes a guarded change of each decision; allocator.py gives the task its addresses
       in the same change. Raft agrees on it.
    4. assignments.py works out what that means for each node, and dispatcher.py tells the nodes
       whose share is another one now. What many are told is packed once (assignmentdiffs.py).
    5. The agent's reports are observations (observations.py): memory, never the log.
    6. It ends. reaper.py puts how it ended into the log, once, and the orchestrator sees an empty
       slot. When the history is long enough, the reaper forgets the oldest.
    updater.py does the same a few slots at a time when a service gets another version, and goes
    back by itself if the new tasks fail, or take their hosts down (losthosts.py).

The life of a node's death
    Its session breaks, or gossip suspects it: liveness.py asks for a confirmation. The leader and
    three other nodes try to reach it. If none can, it is DOWN about four seconds after it went,
    and the orchestrator starts replacements; the old tasks stay wanted until those are ready, so a
    node that comes back in time keeps them.

The loop
    leadership.py runs the roles one after the other: each is a function from a View (the state, the
    observations, the time) to Decisions. It is level-triggered. Nothing depends on having seen an
    event, so a new leader, a restart and a lost message are one case: look, act, wait for another
    view. A flood of changes is handled together (debounce.py), and the tasks stay indexed from one
    view to the next (taskindex.py), so a slot that needs nothing costs nothing.

What always holds
    - Only the leader writes, one change after the other under a lock, and every change carries its
      term: what a deposed leader decided is void.
    - What a decision was computed from guards it. A loop that was overtaken looks again.
    - After a change whose outcome is unknown, no other is made until the log has settled it.
    - The clock of the log never goes back (clock.py), whatever the boxes believe the year to be.
    - If many nodes vanish at once the leader doubts itself first, and moves nothing.
    - A node is told only what its own tasks need, secrets included.

The map
    what users ask    control.py checks it, writer.py writes it once, errors.py says why not;
                      stacks.py keeps the revisions of stacks, and stackcontent.py what they have;
                      kinds.py is the table of simple kinds (secrets, imagetags, attachments);
                      networks, imagepins, autolock, lookup, users; history records it
    orchestration     orchestrator slots jobs updater updateorder losthosts reaper autoscaling
                      evictions
    scheduling        scheduler filters ranking constraints bindings stickynodes imageplatforms
    volumes           replication failover volumecopies volumeoptions volumerequests;
                      plain ones: volumemoves
                      volumeconversions volumeplacement
    allocation        allocator addresses ports subnets hostconflicts encryption
    dispatch          dispatcher sessions assignments assignmentitems assignmentdiffs nodetasks
                      draining imagecopies logretention routing
    ingress           routing certificates webroots
    nodes             liveness downcheck membership (who votes in Raft) levels upgrades reboots
    cluster's record  clustersteps gossipkeys gossippreset rootrotation forcenewcluster
    the loop          leadership view observations taskindex decisions changes clock debounce
                      errorboundary

Where we differ from swarmkit
    - Agents start what ends again by themselves, so a crash loop costs no traffic and no log.
    - Being DOWN is confirmed by third parties, and takes four seconds, not forty.
    - Task states that pass are not replicated: a swarm at rest has a log at rest.

What is left out: stacks, generic resources.
"""
