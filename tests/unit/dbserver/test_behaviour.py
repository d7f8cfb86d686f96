"""The comparison of two servers' behaviour."""

from dataclasses import replace

import pytest

from kingbus_node.dbserver.behaviour.compare import compare_behaviour, describe_obstacles
from kingbus_node.store.behaviour import Behaviour

UTC, BERLIN = "+00:00", "+01:00 +01:00 +02:00 +02:00 +02:00 +01:00"


def in_zone(zone, offsets, system):
    return Behaviour("8.4.2", {"time_zone": zone}, offsets={"time_zone": offsets, "system_time_zone": system})


@pytest.mark.parametrize(
    ("source", "copy", "expected"),
    [
        (("SYSTEM", UTC, UTC), (UTC, UTC, BERLIN), []),
        (("UTC", UTC, UTC), (UTC, UTC, UTC), []),
        (("Europe/Berlin", BERLIN, UTC), ("SYSTEM", BERLIN, BERLIN), []),
        (("+02:00", "+02:00", UTC), ("SYSTEM", UTC, UTC), [("+02:00", True)]),
        (("SYSTEM", UTC, UTC), ("SYSTEM", BERLIN, BERLIN), [(UTC, True)]),
        (("SYSTEM", BERLIN, BERLIN), (UTC, UTC, BERLIN), [("SYSTEM", True)]),
        (("SYSTEM", BERLIN, BERLIN), ("SYSTEM", "+01:00", "+01:00"), [("SYSTEM", False)]),
    ],
)
def test_time_zones_are_compared_by_their_effect(source, copy, expected):
    assert [(one.value, one.is_settable) for one in compare_behaviour(in_zone(*source), in_zone(*copy))] == expected


@pytest.mark.parametrize("name", ["time_zone", "Default-Time-Zone", "loose_time_zone"])
def test_accepted_name_may_be_spelled_as_in_an_option_file(name):
    assert not compare_behaviour(in_zone("+02:00", "+02:00", UTC), in_zone("SYSTEM", UTC, UTC), [name])


def test_unknown_variable_must_match():
    source = Behaviour("9.7.4", {"future": "ON"})
    assert [one.is_settable for one in compare_behaviour(source, Behaviour("9.7.4", {"future": "OFF"}))] == [True]
    assert [one.is_settable for one in compare_behaviour(source, Behaviour("10.0.1"))] == [False]
    assert not compare_behaviour(source, Behaviour("9.7.3"))


def test_character_set_is_carried_before_its_collation():
    source = Behaviour("10.11.9-MariaDB", {"collation_server": "latin1_bin", "character_set_server": "latin1"})
    settings = {"collation_server": "x", "character_set_server": "utf8mb4", "character_set_collations": "utf8mb4=x"}
    names = [one.name for one in compare_behaviour(source, Behaviour("11.8.2-MariaDB", settings))]
    assert names == ["character_set_collations", "character_set_server", "collation_server"]


def test_obstacles_have_their_lines_for_the_option_file():
    source = Behaviour("8.4.2", {"innodb_ft_min_token_size": "2", "autocommit": "OFF"})
    copy = Behaviour("8.4.2", {"innodb_ft_min_token_size": "3", "autocommit": "ON"})
    assert describe_obstacles(compare_behaviour(source, copy)) == (
        "has innodb_ft_min_token_size = '3' instead of '2' "
        "(restart it with this line in my.cnf: innodb_ft_min_token_size = 2); "
        "if that is deliberate, add innodb_ft_min_token_size to source.failover.accept_differences"
    )


def test_skip_name_resolve_matters_only_to_accounts_with_host_names():
    source, copy = (Behaviour("8.4.2", {"skip_name_resolve": value}) for value in ("OFF", "ON"))
    assert not compare_behaviour(source, copy)
    (difference,) = compare_behaviour(replace(source, named_hosts="app@web1"), copy)
    assert "app@web1" in difference.describe()


@pytest.mark.parametrize(
    ("version", "newer", "name", "default", "other"),
    [
        ("5.7.44", "8.0.40", "old_passwords", "0", "2"),
        ("10.11.9-MariaDB", "11.8.2-MariaDB", "alter_algorithm", "DEFAULT", "NOCOPY"),
    ],
)
def test_old_variable_that_changes_answers_must_match(version, newer, name, default, other):
    stock, changed = (Behaviour(version, {name: value}) for value in (default, other))
    assert [one.is_settable for one in compare_behaviour(changed, stock)] == [True]
    assert [one.is_settable for one in compare_behaviour(changed, Behaviour(newer))] == [False]
    assert not compare_behaviour(stock, Behaviour(newer))


def test_built_in_stopwords_are_restored_by_removing_the_option():
    source, copy = (Behaviour("8.4.2", {"ft_stopword_file": value}) for value in ("(built-in)", "/etc/words"))
    (difference,) = compare_behaviour(source, copy)
    assert (difference.is_settable, difference.option) == (False, "")
    assert "without ft_stopword_file" in difference.describe()
