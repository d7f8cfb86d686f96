"""Changes the configuration files of running nodes, and has the nodes reload them."""

import yaml
from support.failover.testbed import send_command


def write(nodes, source=None, failover=None, **sections):
    """Change the nodes' files, as an administrator would."""
    for node in nodes:
        path = node.directory / "kingbus.yaml"
        document = yaml.safe_load(path.read_text()) | sections
        document["source"] |= source or {}
        document["source"]["failover"] |= failover or {}
        path.with_suffix(".new").write_text(yaml.safe_dump(document))
        path.with_suffix(".new").rename(path)


def reload(node):
    return send_command(node, "POST", "/v1/config/reload")
