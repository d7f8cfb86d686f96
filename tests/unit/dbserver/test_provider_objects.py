"""A replication filter passes as a provider's only if it cannot hide a change of the users' data or accounts."""

import pytest

from kingbus_node.dbserver.provider_objects import is_provider_object, provider_patterns


@pytest.mark.parametrize(
    ("kind", "value", "patterns"),
    [
        ("Ignore_Table", "mysql.rds_sysinfo,mysql.plugin", (r"mysql.rds\_sysinfo", "mysql.plugin")),
        ("Ignore_Table", "innodb_memcache.config_options", (r"innodb\_memcache.config\_options",)),
        ("replicate_wild_ignore_table", r"mysql.\_\_%", (r"mysql.\_\_%",)),
        ("Ignore_Table", "mysql.rds_sysinfo,shop.orders", ()),
        ("Ignore_Table", "shop.heartbeat", ()),
        ("Wild_Ignore_Table", "mysql.__%", ()),  # this matches the grant tables too
        ("Wild_Ignore_Table", "mysql.%", ()),
        ("Do_Table", "mysql.rds_sysinfo", ()),
    ],
)
def test_provider_patterns(kind, value, patterns):
    assert provider_patterns(kind, value) == patterns


def test_only_the_system_database_has_provider_objects():
    assert all(is_provider_object("mysql", name) for name in ("rds_heartbeat2", "heartbeat", "__az_state__"))
    assert not any(is_provider_object(*name) for name in [("shop", "heartbeat"), ("mysql", "user"), ("mysql", "db")])
