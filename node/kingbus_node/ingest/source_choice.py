"""The advice for a new cluster that has found another cluster's archive, and waits for an administrator's decision."""

from collections.abc import Sequence
from typing import Final

from kingbus_node.config.schema import Config
from kingbus_node.source.settings import first_endpoint
from kingbus_node.store.metadata import Metadata
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

_PAGE: Final = "docs/tasks/recover-from-total-loss.md"


def undecided_archives(metadata: Metadata) -> Sequence[str]:
    """Return the names of the other clusters' archives about which an administrator must decide."""
    continued = metadata.continued_archive
    return [continued.name] if continued is not None and metadata.awaits_source else metadata.foreign_archives


def describe_choices(config: Config, metadata: Metadata) -> Text:
    """Return the ways forward for `undecided_archives`, or '' if there are none."""
    if metadata.awaits_source:
        return Message(
            f"If {first_endpoint(config, metadata)} still is the source, run ",
            suggest("source start"),
            ", or switch to the server that replaced it. ",
            describe_recovery(config),
        )
    if not metadata.foreign_archives:
        return ""
    return (
        "To recover the database from that archive, stop the applications, and replace this cluster with one that is "
        "bootstrapped from it. To keep this cluster instead, give it another archive.url, or move that archive away. "
        f"See {_PAGE}#the-new-cluster-started-empty"
    )


def describe_recovery(config: Config) -> Message:
    """Return the two ways forward for a cluster that continues an archive whose history no server has."""
    server = config.source.endpoints[0]
    return Message(
        "To recover a lost database, run ",
        suggest("restore --into", server),
        ", and then ",
        suggest("source switch", server),
        ". To start a new history without the archived data, run ",
        suggest("source switch", server, "--reset-log"),
        f". See {_PAGE}",
    )
