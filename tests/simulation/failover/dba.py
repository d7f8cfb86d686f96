"""The DBA: runs commands on the leader, and after the faults follows the advice of status."""

import re

from kingbus_node.dbserver.errors import ServerError
from kingbus_node.failover.outlook import rewind_first
from kingbus_node.failover.protection import UNFINISHED
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

from .node import rewind

_TIMEOUT = 20  # seconds. The leader goes on with a command that the DBA has interrupted
_ADVICE = re.compile(
    r"`kingbus (source (?:promote(?: db\S+)?|rejoin \S+|drain \S+)(?: --(?:accept-loss|rewind|undo))?)`"
)


def run_command(world, command):
    """Run ``kingbus COMMAND``, and return its error, or ''."""
    leader, errors = world.leader, []

    def serve():
        try:
            _call(world, leader.controller, *command.split()[1:])
            errors.append("")
        except (CommandRejected, ConsensusError, ServerError) as error:
            errors.append(str(error))

    world.note(f"{leader.name}$ kingbus {command}")
    world.scheduler.spawn(serve, leader.process)
    world.scheduler.wait_until(lambda: errors or leader.process.is_dead, _TIMEOUT)
    error = errors[0] if errors else "the leader did not answer"
    world.note(f"`{command}` {f'fails: {error}' if error else 'has succeeded'}")
    return error


def _call(world, controller, verb, *words):
    name = next((word for word in words if not word.startswith("--")), None)
    if verb == "promote":
        if name == str(world.source.address) and "--accept-loss" in words:
            world.source.skipped = []
        controller.promote(name, accept_loss="--accept-loss" in words)
    elif verb == "take-over":
        controller.takeover.run(name, accept_loss=False, application_stopped=False, dry_run=False)
    elif verb == "hand-over":
        if obstacles := controller.hand_over.run(
            world.leader.leader_term(), accept_loss=False, dry_run=False
        ).obstacles:
            raise CommandRejected(obstacles[0])
    elif verb == "drain":
        controller.drain(name, undo="--undo" in words)
    else:
        if "--rewind" in words:
            with world.network.connect_admin("dba", Address.parse(name)) as connection:
                identity = connection.queries.server.identity
                rewind(world, connection, lambda: controller.check_rejoin(name, identity.key, str(identity.server_id)))
        controller.rejoin(name)


def read_status(world):
    """Return the leader's reports about failover as text."""
    controller = world.leader.controller
    outlook = controller.outlook()
    lines = [*outlook.protection.reasons]
    if outlook.next_failover is not None:
        lines.insert(0, outlook.next_failover.text)
    elif controller.topology.observe().reader.error:  # as in `admin.health`, which needs a whole node
        lines.insert(0, f"To fail over, run {rewind_first(outlook.servers)}`kingbus source promote`")
    return "; ".join(lines)


def follow_advice(world):
    """Run the commands that status names until one succeeds, with --accept-loss where the refusal advises it."""
    status = read_status(world)
    interrupted = [f"source rejoin {name} --rewind" for name in re.findall(rf"(\S+) {re.escape(UNFINISHED)}", status)]
    for command in dict.fromkeys([*_ADVICE.findall(status), *interrupted]):
        error = run_command(world, command)
        if "--accept-loss" in error and "--accept-loss" not in command:
            error = run_command(world, f"{command} --accept-loss")
        if not error:
            return
