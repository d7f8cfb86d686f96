"""Only `Topology` writes its own fields. Several threads share it, so each change needs a method that says when."""

import ast

import pytest
from support.paths import ROOT
from unit.failover.leader import Leader
from unit.failover.observations import DB2

PACKAGE = ROOT / "node/kingbus_node"


def outside_uses(source):
    """Yield the line of each write to a field of a topology, and of each use of a private one."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and ast.unparse(node.value).endswith("topology"):
            is_written = not isinstance(node.ctx, ast.Load)
            if is_written or node.attr.startswith("_"):
                yield node.lineno


def test_every_field_of_topology_is_private():
    """A public list or dictionary could be changed without an assignment."""
    module = ast.parse((PACKAGE / "failover/topology.py").read_text())
    attributes = (node for node in ast.walk(module) if isinstance(node, ast.Attribute))
    fields = {node.attr for node in attributes if isinstance(node.ctx, ast.Store)}
    assert "_outage" in fields
    assert {field for field in fields if not field.startswith("_")} == set()


def test_no_other_module_writes_a_field_of_topology():
    found = []
    for path in PACKAGE.rglob("*.py"):
        source = path.read_text()
        if "topology" in source:
            found += [f"{path.relative_to(PACKAGE)}:{line}" for line in outside_uses(source)]
    assert found == []


def test_view_of_the_hung_addresses_cannot_be_changed():
    with pytest.raises(TypeError):
        Leader({}).hung_at[DB2] = 0.0


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ("self._topology.outage = None", True),
        ("del topology.outage", True),
        ("controller.topology._hung_at.pop(address)", True),
        ("self._topology.clear_outage()", False),
        ("self._topology = topology", False),
    ],
)
def test_write_is_told_from_a_call(code, is_found):
    assert any(outside_uses(code)) == is_found
