"""The faults and commands from which a seed draws. Each runs in a thread of its own, and ends by itself."""

from contextlib import contextmanager
from functools import partial

from kingbus_node.cluster.filtered_replicas import find_doubt

from .dba import run_command
from .node import Node
from .world import configuration

APPLIER_ERRORS = (1032, 1062, 1114, 1146, 1205, 1213, 1396, 1452, 1594, 1677, 3819, 13146)


def _last(world):
    world.scheduler.sleep(world.random.choice((0.3, 1, 2, 3, 8)) * world.random.uniform(0.5, 1.2))


def _server(world):
    return world.random.choice([world.source, *world.servers])


def _node(world):
    return world.random.choice([world.leader, world.leader, *world.nodes])


def _restart(world, server):
    _last(world)
    server.start()
    world.disturb(f"{server.name} starts")


def crash_server(world, server=None):
    if (server := server or _server(world)).is_up:
        server.crash()
        world.disturb(f"{server.name} crashes")
        _restart(world, server)


def shut_down_source(world):
    """Stop the source without a drain, often while its leader hangs or stops too. Its waiting commits succeed."""
    source = world.source
    watchers = world.network.watchers
    is_watched = all(
        one.is_running and one.name in watchers and watchers[one.name].watches(source) for one in world.nodes
    )
    if not is_watched or source.is_paused or source.has_lost_disk or world.raft.state.metadata.promotion is not None:
        return
    witnesses = list(world.nodes)
    if fault := world.random.choice((None, pause_node, crash_node)):
        world.scheduler.spawn(partial(fault, world, world.leader), world.scheduler.outside)
    lapse = world.checks.begin_lapse(source)
    if client := source.log_in():
        source.write(client)
    source.shut_down()
    world.disturb(f"{source.name} shuts down without a drain")
    world.scheduler.sleep(0.1)
    lapse.witnesses = witnesses
    _restart(world, source)


def lose_server(world):
    """At most one server loses its data, so that there is always a way to go on."""
    if not (server := _server(world)).is_up or any(one.has_lost_disk for one in world.servers):
        return
    server.crash()
    server.replace_disk()
    server.has_accounts = world.random.random() < 0.7
    server.starts_fenced = server.dialect.is_mariadb and world.random.random() < 0.5  # its my.cnf may have survived
    world.disturb(f"{server.name} crashes, and loses its disk")
    if world.random.random() < 0.5:
        _restart(world, server)


def pause_server(world):
    if (server := _server(world)).is_up and not server.is_paused:
        server.is_paused = True
        world.disturb(f"{server.name} hangs")
        _last(world)
        server.is_paused = False
        world.disturb(f"{server.name} runs again")


def crash_node(world, node=None):
    if (node := node or _node(world)).is_running:
        node.process.is_dead = True
        node.set_term(None)
        world.disturb(f"{node.name} crashes")
        _last(world)
        world.nodes[world.nodes.index(node)] = Node(world, node.name)
        world.disturb(f"{node.name} starts")


def pause_node(world, node=None):
    if (node := node or _node(world)).is_running:
        node.process.is_paused = True
        world.disturb(f"{node.name} hangs")
        _last(world)
        world.scheduler.unpause(node.process)
        world.disturb(f"{node.name} runs again")


def transfer_leadership(world):
    world.raft.transfer(world.leader, world.random.choice([node for node in world.nodes if node is not world.leader]))


def cut_network(world):
    """The application still reaches every server."""
    nodes, servers = [node.name for node in world.nodes], [server.name for server in world.servers]
    one, others = world.random.choice(
        [
            ([_server(world).name], nodes + servers),
            ([_server(world).name], nodes),
            ([_node(world).name], servers),
            ([_node(world).name], nodes),
            ([world.leader.name, world.source.name], nodes + servers),
        ]
    )
    with cut(world, one, others):
        _last(world)


@contextmanager
def cut(world, one, others):
    world.network.cuts.append(sides := (one, [name for name in others if name not in one]))
    text = " and ".join(map("/".join, sides))
    world.disturb(f"the network between {text} fails")
    yield
    world.network.cuts.remove(sides)
    world.disturb(f"the network between {text} works again")


def _sites(world):
    """Return the names in each site, in any order. Each site has a node, and the server with that node's number."""
    names = [member.name for member in (*world.nodes, *world.servers)]
    sites = [[name for name in names if name.endswith(number)] for number in "123"]
    return world.random.sample(sites, len(sites))


def lose_site(world):
    """The source's site is lost most often, and the leader often with it. Half the time, it loses power."""
    sites = _sites(world)
    site = world.random.choice([*sites, *(2 * [one for one in sites if world.source.name in one])])
    node = next(node for node in world.nodes if node.name in site)
    if world.random.random() < 0.5:
        world.raft.transfer(world.leader, node)
        world.scheduler.sleep(world.random.random() * 2)
    with cut(world, site, [name for one in sites for name in one]):
        has_power = world.random.random() < 0.5
        servers = [server for server in world.servers if server.name in site and server.is_up and not has_power]
        for server in servers:
            server.crash()
            world.disturb(f"{server.name} loses power")
        world.scheduler.sleep(world.random.uniform(0, 3))
        if has_power:
            _last(world)
        else:
            crash_node(world, next(node for node in world.nodes if node.name in site))
        for server in servers:
            server.start()


def flap_link(world):
    """Cut the link between two sites, or those of one site, up to four times."""
    one, second, third = _sites(world)
    others = world.random.choice((second, second + third))
    for _ in range(world.random.randint(1, 4)):
        with cut(world, one, others):
            world.scheduler.sleep(world.random.uniform(0.2, 4))
        world.scheduler.sleep(world.random.uniform(0.1, 2))


def turn_semi_sync_off(world):
    """Then the source crashes, with commits that the cluster has had no time to read."""
    source = world.source
    if not source.is_up or source.is_paused or source.is_read_only or source.is_fenced or source.has_lost_disk:
        return
    lapse = world.checks.begin_lapse(source)
    world.disturb(f"a DBA turns semi-sync off on {source.name}")
    source.set_semi_sync(enabled=False)
    world.scheduler.wait_until(lambda: lapse.seen_in, 2)
    if world.random.random() < 0.7 and (client := source.log_in()):
        source.write(client)
        crash_server(world, source)


def filter_replica(world):
    """The filter stays until the log has a record of it. A briefer one can escape every poll."""
    server = world.random.choice(world.servers)
    if (channel := server.channel) is not None and world.raft.state.metadata.promotion is None:
        channel.has_filter = True
        world.disturb(f"a DBA sets a replication filter on {server.name}")
        if not world.scheduler.wait_until(lambda: find_doubt(world.raft.state.metadata, server.identity.key), 3):
            server.skipped = []
        channel.has_filter = False
        world.note(f"the filter on {server.name} is removed")


def _replica(world):
    """Return a running replica that no promotion is working on, or None."""
    server = world.random.choice([one for one in world.servers if one is not world.source])
    is_replica = server.is_up and server.channel is not None and not server.has_semi_sync
    return server if is_replica and world.raft.state.metadata.promotion is None else None


def write_on_replica(world):
    if server := _replica(world):
        server.write_stray()
        world.disturb(f"a DBA writes on {server.name}")


def slow_down_replica(world):
    if server := _replica(world):
        world.lags[server] += 60
        world.note(f"the applier of {server.name} stands still")
        _last(world)
        world.lags[server] -= 60
        world.note(f"the applier of {server.name} goes on")


def fail_transaction(world):
    """Stop an applier. The DBA skips the transaction or tries it again. A skip before any poll would go unseen."""
    if not (server := _replica(world)):
        return
    channel = server.channel
    server.applier_error = world.random.choice(APPLIER_ERRORS)
    world.disturb(f"the next transaction fails on {server.name} with error {server.applier_error}")
    is_known = world.scheduler.wait_until(lambda: find_doubt(world.raft.state.metadata, server.identity.key), 3)
    server.applier_error = 0
    if server.channel is channel and channel.failed is not None:
        if is_known and world.random.random() < 0.6:
            server.skip_failed()
            world.note(f"a DBA skips {channel.failed} on {server.name}")
        server.start_replication()
        world.disturb(f"a DBA starts replication on {server.name}")


def crash_with_lossy_flush(world):
    """Crash a server that keeps GTIDs without rows. A setting that is briefer than a poll would go unseen."""
    server = _server(world)
    server.has_lossy_flush = True
    world.disturb(f"a DBA sets innodb_flush_log_at_trx_commit = 0 on {server.name}")

    def is_known():
        return world.raft.state.metadata.lossy_boots.get(str(server.address)) == server.boot

    if world.scheduler.wait_until(is_known, 3) and server.is_up and server.has_lossy_flush:
        if not server.is_drained:  # Kingbus trusts the restart after a drain, even if the drain has not finished
            server.lose_unflushed()
        crash_server(world, server)


def promote(world):
    others = [f" {server.address}" for server in world.servers if server is not world.source]
    run_command(world, f"source promote{world.random.choice(['', *others])}")


def drain(world):
    """A shutdown reports waiting commits as successful, so it shows whether the drain has left any client."""
    server = _server(world)
    error = run_command(world, f"source drain {server.address}")
    if error or not (server.is_up and server.is_drained) or world.random.random() < 0.3:
        run_command(world, f"source drain {server.address} --undo")
        return
    world.disturb(f"{server.name} shuts down")
    server.shut_down()
    _restart(world, server)


def rejoin(world):
    if not (server := world.random.choice(world.servers)).has_lost_disk:
        run_command(world, f"source rejoin {server.address}{world.random.choice(['', ' --rewind'])}")


def draw_configuration(random, servers, first=1):
    mode = random.choice(("automatic", "automatic", "manual"))
    rejoin = random.choice(("rewind", "rewind", "clean", "manual"))
    return configuration(servers, mode, rejoin, random.choice((0, 0.3, 0.3, None)), random.choice((2, 2, None)), first)


def reconfigure(world):
    """Change the modes and remove the third server, and later add it again. The nodes reload one after another."""
    for servers in (2, len(world.servers)):
        world.config = draw_configuration(world.random, servers)
        world.disturb(f"the configuration becomes: {describe(world.config)}")
        for node in list(world.nodes):
            world.scheduler.spawn(lambda node=node: node.live.replace(world.config), node.process)
            world.scheduler.sleep(world.random.random() / 2)


def describe(config):
    failover = config.source.failover
    text = f"{len(config.source.servers)} servers, {failover.mode}, rejoin {failover.rejoin}"
    waits = {"a crash": failover.crashed_after, "a host's last packet": failover.host_down_after}
    return ", ".join([text, *(f"{wait:g} s after {event}" for event, wait in waits.items() if wait is not None)])


_REPLICA_FAULTS = (filter_replica, write_on_replica, slow_down_replica, fail_transaction)
_SERVER_FAULTS = (crash_server, shut_down_source, crash_with_lossy_flush, lose_server, cut_network, turn_semi_sync_off)
CAUSES = (*_SERVER_FAULTS, *_REPLICA_FAULTS, lose_site, lose_site, flap_link, promote, promote, promote, drain)
"""These make the leader act."""
FAULTS = (*CAUSES, pause_server, crash_node, pause_node, transfer_leadership, transfer_leadership, rejoin, reconfigure)
