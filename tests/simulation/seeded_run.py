"""The run of one seed: a cluster, random faults, recovery, and then drills.

Half of the clusters exist from the start. The others are bootstrapped on one of several empty machines, and grow during
the faults. The seed decides the number of nodes, the speed of network and disks, and the fault schedule. After the
faults the cluster must converge. The drills then check what safety does not cover: a returning node does not depose the
leader, a leader without a majority steps down, followers learn of commits immediately, and nothing is sent twice.
"""

import random
from collections.abc import Callable
from dataclasses import replace

from kingbus_node.raft.configuration import MemberRole
from kingbus_node.raft.settings import Settings

from .checks import ViolationError
from .disk import Disk, Image
from .journaled import JournaledDisk
from .network import Profile
from .source import Source
from .world import DiskProfile, Node, Rules, World

FAULT_SECONDS = 25.0
MAX_NODES = 7


class SeededRun:
    """The simulation of one seed. ``run`` raises `ViolationError` if an invariant is violated."""

    def __init__(self, seed: int, rules: Rules | None = None, trace: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        rules = rules or Rules()
        if seed % 20 == 11 and rules.disk_class is Disk:
            rules = replace(rules, disk_class=JournaledDisk)
        self.rng = random.Random(f"story {seed}")
        rng = self.rng
        size = rng.choice([1, 2, 3, 3, 3, 3, 3, 4, 5, 5])
        wide = rng.random() < 0.2
        profile = Profile(
            delay=(0.03, 0.08) if wide else (0.0002, rng.choice([0.001, 0.004, 0.02])),
            spike=rng.choice([0, 0.01, 0.05]),
        )
        disks = DiskProfile(usual=rng.choice([0.0005, 0.004, 0.02]), slow=rng.choice([0, 0.01, 0.05]))
        settings = Settings(
            election_timeout=rng.choice([1.0, 1.0, 0.3]),
            append_bytes=rng.choice([100, 300, 2000]),
            window_bytes=rng.choice([300, 2000, 20000]),
        )
        self._bootstraps = rng.random() < 0.5
        self.world = World(
            seed,
            size,
            rules=rules,
            settings=settings,
            profile=profile,
            disk_profile=disks,
            bootstrap=self._bootstraps,
            trace=trace,
        )
        self.load = rng.choice([2, 10, 30])
        self.fault_interval = rng.choice([0.2, 0.5, 1.5])
        self._machines = self._wanted = size
        self._images: list[tuple[str, Image]] = []
        self._first: tuple[str, Image] | None = None
        self._faults = self._choose_faults()
        self._targets_leaders = rng.random() < 0.4
        self.world.on_leader = self._on_leader
        self.source = Source(self.world, pace=0.05) if seed % 7 in (3, 5) else None

    def run(self) -> None:
        """Inject faults, recover, and run the drills."""
        world = self.world
        world.log(f"seed {self.seed}: {len(world.nodes)} nodes")
        try:
            if self._bootstraps:
                self._bootstrap()
            else:
                world.run_until(lambda: world.leader() is not None, 20)
            self._write()
            self._inject_fault()
            world.run(FAULT_SECONDS)
            self._faults = []
            self._targets_leaders = False
            self.load = 0
            if self.source is not None:
                self.source.running = False
            self._speed_up()
            self._wanted = 0
            world.network.heal()
            if not world.run_until(lambda: all(map(world.disk_faults.may_start, world.disks)), 20):
                raise ViolationError(
                    f"restored disk: {world.disk_faults.undetected} does not notice that its disk went back"
                )
            world.heal()
            world.settle()
            world.run(5)  # until half-open connections have timed out too
            world.settle()
            if self.seed % 10 > 7:
                self._restore_first_disk()
            self._drill()
        except ViolationError:
            raise
        except Exception as error:
            raise ViolationError(f"crash: {type(error).__name__}: {error}") from error

    # Bootstrap

    def _bootstrap(self) -> None:
        """Bootstrap a cluster on one machine, and start adding the others."""
        first = self.rng.choice(sorted(self.world.disks))
        expected_voters = self.rng.choice([1, self._machines])
        self.world.run(self.rng.choice([0, 0.1, 3]))
        self.world.log(f"a cluster is bootstrapped on {first}, expecting {expected_voters} voters")
        self.world.bootstrap(first, expected_voters)
        self._first = first, self.world.disks[first].image()
        self._grow()

    def _grow(self) -> None:
        """Add members one at a time up to the wanted number, as the operator does."""
        leader = self.world.leader()
        if leader is not None and len(leader.raft.configuration.members) < self._wanted:
            outside = sorted(self.world.disks.keys() - {m.address for m in leader.raft.configuration.members})
            self.world.join(leader, outside[0])
        if self._wanted:
            self.world.after(self.rng.expovariate(2), self._grow)

    # Load and faults

    def _write(self) -> None:
        if not self.load:
            return
        leaders = self.world.leaders()
        if leaders:
            node = self.rng.choice(leaders)
            for _ in range(self.rng.choice([1, 1, 5])):
                self.world.propose(node, self.rng.choice([0, 10, 10, 200]))
        self.world.after(self.rng.expovariate(self.load), self._write)

    def _choose_faults(self) -> list[Callable[[], None]]:
        """Pick a random subset of the faults, so that each is absent in some seeds and dominant in others."""
        faults = [
            self._drop,
            self._one_way,
            self._isolate,
            self._split,
            self._kill,
            self._kill,
            self._power_failure,
            self._pause,
            self._jump_clock,
            self._transfer,
            self._join,
            self._remove,
            self._purge,
            self._fill_disk,
            self._lose_disk,
            self._lose_disk,
            self._copy_disk,
            self._restore_disk,
            self._exchange_disks,
            self._bootstrap_again,
        ]
        chosen = [f for f in faults if self.rng.random() < 0.6]
        return chosen or [self._kill]

    def _inject_fault(self) -> None:
        if not self._faults:
            return
        self.rng.choice(self._faults)()
        self.world.after(self.rng.expovariate(1 / self.fault_interval), self._inject_fault)

    def _on_leader(self, leader: Node) -> None:
        if self.source is not None:
            self.source.start_reader(leader)
        self._target_leader(leader)

    def _target_leader(self, leader: Node) -> None:
        """In some seeds, inject a fault into each new leader as it takes over, when Raft is most fragile."""
        if self._targets_leaders and self.rng.random() < 0.7:
            self.world.after(
                self.rng.expovariate(1 / self.rng.choice([0.002, 0.02, 0.2])), lambda: self._fail_leader(leader.address)
            )

    def _fail_leader(self, address: str) -> None:
        if not self._targets_leaders or address not in self.world.nodes:
            return
        others = [a for a in sorted(self.world.disks) if a != address]
        fault = self.rng.choice(["kill", "power", "isolate", "mute", "deafen", "pause"])
        seconds = self.rng.choice([0.1, 0.5, 2])
        if fault in ("kill", "power"):
            self._stop(address, power=fault == "power", seconds=seconds)
        elif fault == "pause":
            self.world.log(f"the new leader {address} is stopped for {seconds} s")
            self.world.pause(address, seconds)
        else:
            hit = [o for o in others if self.rng.random() < 0.7]
            self.world.log(f"the new leader {address} is cut off ({fault}) from {', '.join(hit)} for {seconds} s")
            for other in hit:
                if fault in ("mute", "isolate"):
                    self.world.cut(address, other, seconds)
                if fault in ("deafen", "isolate"):
                    self.world.cut(other, address, seconds)

    def _pick_node(self) -> str | None:
        nodes = sorted(self.world.nodes)
        leader = self.world.leader()
        if leader is not None and self.rng.random() < 0.3:
            return leader.address
        return self.rng.choice(nodes) if nodes else None

    def _pick_pair(self) -> tuple[str, str] | None:
        machines = sorted(self.world.disks)
        if len(machines) < 2:
            return None
        a = self._pick_node() or self.rng.choice(machines)
        return a, self.rng.choice([m for m in machines if m != a])

    def _drop(self) -> None:
        if pair := self._pick_pair():
            self.world.log(f"the connection between {pair[0]} and {pair[1]} breaks")
            self.world.drop(*pair)

    def _one_way(self) -> None:
        if pair := self._pick_pair():
            seconds = self.rng.choice([0.05, 0.5, 2, 6])
            self.world.log(f"nothing arrives from {pair[0]} at {pair[1]} for {seconds} s")
            self.world.cut(*pair, seconds)

    def _isolate(self) -> None:
        if address := self._pick_node():
            self._partition([address], self.rng.choice([0.5, 2, 6]))

    def _split(self) -> None:
        machines = sorted(self.world.disks)
        self.rng.shuffle(machines)
        self._partition(machines[: len(machines) // 2], self.rng.choice([0.5, 2, 6]))

    def _partition(self, side: list[str], seconds: float) -> None:
        self.world.log(f"{', '.join(sorted(side))} cannot speak to the others for {seconds} s")
        for a in sorted(self.world.disks):
            for b in sorted(self.world.disks):
                if a in side and b not in side:
                    self.world.cut(a, b, seconds)
                    self.world.cut(b, a, seconds)

    def _kill(self) -> None:
        if address := self._pick_node():
            self._stop(address, power=False, seconds=self.rng.choice([0.01, 0.5, 3]))

    def _power_failure(self) -> None:
        seconds = self.rng.choice([0.01, 0.5, 3])
        all_nodes = self.rng.random() < 0.2
        victims = sorted(self.world.nodes) if all_nodes else [self._pick_node()]
        for address in victims:
            if address is not None:
                self._stop(address, power=True, seconds=seconds)

    def _stop(self, address: str, *, power: bool, seconds: float) -> None:
        if not self.world.disk_faults.may_stop(address):
            return
        self.world.log(f"{address} {'loses power' if power else 'is killed'}, back in {seconds} s")
        self.world.kill(address, power=power)
        self.world.after(seconds, lambda: self._restart(address))

    def _restart(self, address: str) -> None:
        if not self.world.disk_faults.may_start(address):
            self.world.after(0.1, lambda: self._restart(address))
        elif address not in self.world.nodes:
            self.world.log(f"{address} starts")
            self.world.start(address)

    def _pause(self) -> None:
        if address := self._pick_node():
            seconds = self.rng.choice([0.3, 1.5, 4])
            self.world.log(f"{address} is stopped for {seconds} s")
            self.world.pause(address, seconds)

    def _jump_clock(self) -> None:
        """Advance one clock, or all of them, as when a host suspends all its guests."""
        address = self._pick_node()
        if address is None:
            return
        seconds = self.rng.choice([0.3, 1.5, 30])
        all_nodes = self.rng.random() < 0.3
        self.world.log(f"the clock of {'everybody' if all_nodes else address} jumps by {seconds} s")
        for jumping in sorted(self.world.nodes) if all_nodes else [address]:
            self.world.jump_clock(jumping, seconds)

    def _transfer(self) -> None:
        if leader := self.world.leader():
            target = self.rng.choice([None, *leader.raft.configuration.voters])
            self.world.log(f"{leader.address} is asked to transfer leadership to {target or 'any voter'}")
            raft = leader.raft
            self.world.act(leader, lambda: raft.transfer(target, self.world.clock(leader)))

    def _join(self) -> None:
        leader = self.world.leader()
        if leader is None:
            return
        outside = sorted(self.world.disks.keys() - {m.address for m in leader.raft.configuration.members})
        if outside and self.rng.random() < 0.7:
            address = self.rng.choice(outside)
        elif self._machines < MAX_NODES and self.world.disk_faults.undetected is None:
            self._machines += 1
            address = f"n{self._machines}:1"
            self.world.add_machine(address)
            self.world.start(address)
        else:
            return
        role = self.rng.choice([MemberRole.JOINING, MemberRole.JOINING, MemberRole.LEARNER])
        self.world.log(f"{leader.address} is asked to add {address} as {role.name}")
        self.world.join(leader, address, role)

    def _remove(self) -> None:
        leader = self.world.leader()
        if leader is None or len(leader.raft.configuration.voters) < 3:
            return
        configuration = leader.raft.configuration
        address = self.rng.choice([m.address for m in configuration.members])
        if self.world.disk_faults.has_majority(configuration.without(address)):
            self.world.log(f"{leader.address} is asked to remove {address}")
            self.world.remove(leader, address)

    def _purge(self) -> None:
        if (address := self._pick_node()) and (node := self.world.nodes.get(address)) is not None:
            first, last = node.disk.first_index, min(node.checked_commit, node.raft.readable_index)
            if last > first:
                upto = self.rng.randint(first, last)
                self.world.log(f"{address} purges up to entry {upto}")
                node.disk.purge(upto)

    def _fill_disk(self) -> None:
        if (address := self._pick_node()) and (node := self.world.nodes.get(address)) is not None:
            seconds = self.rng.choice([0.2, 2, 5])
            self.world.log(f"the disk of {address} is full for {seconds} s")
            node.disk.low_on_space = True
            if seconds < 5:  # otherwise short entries still fit
                node.disk.full = True
                node.raft.suspend("the disk is full", self.world.clock(node))
            self.world.after(seconds, lambda: self._free_space(node))

    def _free_space(self, node: Node) -> None:
        node.disk.full = node.disk.low_on_space = False
        node.raft.suspend(None, self.world.clock(node))

    # Disks

    def _lose_disk(self) -> None:
        """Replace a disk with an empty one. The old disk may return later."""
        victim = self.rng.choice(sorted(self.world.disks))
        disk_faults = self.world.disk_faults
        if disk_faults.can_survive(victim) and disk_faults.may_stop(victim):
            self.world.log(f"{victim} loses its disk")
            self._images.append((victim, self._take_disk(victim)))
            self.world.disk_faults.put(victim)
            self._restart_soon(victim)

    def _copy_disk(self) -> None:
        if address := self._pick_node():
            self.world.log(f"a snapshot is taken of the disk of {address}")
            self._images.append((address, self.world.disks[address].image()))

    def _restore_disk(self) -> None:
        """Replace a node's disk with one of its earlier disks or backups."""
        disk_faults = self.world.disk_faults
        if not self._images:
            return
        address, image = self.rng.choice(self._images)
        if disk_faults.can_survive(address) and disk_faults.may_restore(address, image):
            self.world.log(f"the disk of {address} is restored to entry {image.last_index}")
            self._take_disk(address)
            disk_faults.put(address, image)
            self._restart_soon(address)

    def _exchange_disks(self) -> None:
        disk_faults = self.world.disk_faults
        if (pair := self._pick_pair()) and disk_faults.undetected is None and disk_faults.can_survive(*pair):
            self.world.log(f"{pair[0]} and {pair[1]} exchange their disks")
            images = [self._take_disk(address) for address in pair]
            for address, image in zip(pair, reversed(images), strict=True):
                disk_faults.put(address, image)
                self._restart_soon(address)

    def _restore_first_disk(self) -> None:
        """Give the first node back its disk from when it was alone, and isolate it for a while. It writes a diverged
        history, and then reconnects to the others in random order.
        """
        disk_faults = self.world.disk_faults
        if self._first is None or not disk_faults.may_restore_first_disk(*self._first):
            return
        address, image = self._first
        seconds = 12
        self.world.log(f"{address} has its first disk again, and reaches nobody for {seconds} s")
        self._take_disk(address)
        disk_faults.put(address, image)
        self.world.disks[address].diverged = True
        for other in sorted(self.world.disks.keys() - {address}):
            self.world.cut(address, other, seconds + self.rng.random())
            self.world.cut(other, address, seconds + self.rng.random())
        self._restart_soon(address)
        self.world.after(1, lambda: self._write_diverged(address))
        self.world.run(seconds + 3)
        if not self.world.run_until(lambda: disk_faults.undetected is None, 20):
            raise ViolationError(f"restored disk: {address} does not notice that it writes a second history")
        self.world.settle()

    def _write_diverged(self, address: str) -> None:
        """Write data and membership changes at the leader of the diverged history."""
        if not self.world.disks[address].diverged:
            return
        node = self.world.nodes.get(address)
        if node is not None and node.raft.is_leader:
            self.world.propose(node, 10)
            members = node.raft.configuration
            if self.rng.random() < 0.3 and (own := members.get(address)) is not None:
                wanted = members.with_member(replace(own, priority=self.rng.randint(0, 9)))
                self.world.act(node, lambda: node.raft.propose_configuration(wanted, self.world.clock(node)))
            elif self.rng.random() < 0.1:
                self.world.join(node, "guest:1")
        self.world.after(self.rng.choice([0.02, 0.2]), lambda: self._write_diverged(address))

    def _take_disk(self, address: str) -> Image:
        if address in self.world.nodes:
            self.world.kill(address, power=True)
        return self.world.disk_faults.take(address)

    def _restart_soon(self, address: str) -> None:
        self.world.after(self.rng.choice([0.01, 0.1, 2]), lambda: self._restart(address))

    def _bootstrap_again(self) -> None:
        """Request a second bootstrap, on a node that is in a cluster or that a member is connected to."""
        if (address := self._pick_node()) and (node := self.world.nodes.get(address)) is not None:
            members = [peer for peer in node.peers if self.world.disks[peer].identity().cluster]
            network = self.world.network
            claimed = any(network.epoch(address, peer) == network.epoch(peer, address) for peer in members)
            if claimed or node.disk.identity().cluster:
                self.world.log(f"{address} is asked to bootstrap another cluster")
                self.world.bootstrap(address)

    # Drills

    def _drill(self) -> None:
        world = self.world
        self._drill_commit()
        voters = [a for a, m in world.members().items() if m.role is MemberRole.VOTER]
        if len(voters) >= 3:
            self._drill_return(voters)
            self._drill_isolated_leader(voters)
            world.settle()
            self._drill_transfer()
        world.settle()

    def _speed_up(self) -> None:
        self.world.network.profile = Profile(delay=(0.0002, 0.0005), spike=0)
        self.world.disk_profile = DiskProfile(usual=0.0005, slow=0)

    def _drill_commit(self) -> None:
        """Check that followers learn of a commit immediately, and that no entry is sent twice without a fault."""
        world = self.world
        leader = world.leader()
        assert leader is not None
        followers = [m for m in leader.raft.configuration.members if m.address != leader.address]
        world.network.sent_entries = 0
        count = 100
        last = 0
        for _ in range(count):
            index = world.propose(leader, 10)
            if index is None:
                raise ViolationError(f"liveness: the leader {leader.address} refuses a proposal while nothing is wrong")
            last = index
            world.run(0.0005)

        def has_all(address: str) -> bool:
            return address in world.nodes and world.nodes[address].raft.readable_index >= last

        if not world.run_until(lambda: all(has_all(follower.address) for follower in followers), 0.03):
            raise ViolationError(f"late: 30 ms after the last of {count} proposals not every follower has committed it")
        if world.network.sent_entries > count * len(followers):
            raise ViolationError(
                f"waste: {world.network.sent_entries} entries were sent for {count} to {len(followers)} followers"
            )

    def _drill_return(self, voters: list[str]) -> None:
        """Check that a node that was cut off does not depose a healthy leader when it returns."""
        world, leader = self.world, self.world.leader()
        assert leader is not None
        term = leader.raft.term
        isolated = self.rng.choice([v for v in voters if v != leader.address])
        world.log(f"drill: {isolated} is cut off and comes back")
        for other in sorted(world.disks):
            if other != isolated:
                world.cut(isolated, other, 5)
                world.cut(other, isolated, 5)
        world.run(9)
        if leader.raft.term != term or not leader.raft.is_leader:
            raise ViolationError(
                f"disturbance: {isolated} was cut off and came back, and {leader.address} "
                f"does not lead in term {term} any more"
            )
        world.settle()

    def _drill_isolated_leader(self, voters: list[str]) -> None:
        """Check that an isolated leader steps down within about one election timeout, and is replaced."""
        world, leader = self.world, self.world.leader()
        assert leader is not None
        world.log(f"drill: the leader {leader.address} is cut off")
        for other in sorted(world.disks):
            if other != leader.address:
                world.cut(leader.address, other, 6)
                world.cut(other, leader.address, 6)
        timeout = world.settings.election_timeout
        if not world.run_until(lambda: not leader.raft.is_leader, timeout + 2 * world.settings.heartbeat_interval):
            raise ViolationError(
                f"stale leader: {leader.address} leads without a majority for more than an election timeout"
            )
        if not world.run_until(lambda: any(n is not leader for n in world.leaders()), 5 * timeout):
            raise ViolationError(f"liveness: {len(voters) - 1} of {len(voters)} voters elect nobody in {5 * timeout} s")
        world.run(6)

    def _drill_transfer(self) -> None:
        """Check that a leadership transfer takes a few messages, not an election timeout."""
        world, leader = self.world, self.world.leader()
        assert leader is not None
        target = self.rng.choice([v for v in leader.raft.configuration.voters if v != leader.address])
        world.log(f"drill: {leader.address} hands over to {target}")
        world.act(leader, lambda: leader.raft.transfer(target, world.clock(leader)))
        if not world.run_until(lambda: (n := world.leader()) is not None and n.address == target, 0.1):
            raise ViolationError(f"liveness: {target} does not lead 0.1 s after it was asked to")
