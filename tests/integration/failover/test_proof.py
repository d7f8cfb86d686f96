"""The leader compares its candidates by itself, and gives them the source's settings."""

import pytest
from support.failover.testbed import MARIADB, MYSQL, CommandRefused, send_command, wait_unprotected_reason

from kingbus_node.demo.servers.managed import ADMIN_USER
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until


def candidate_status(stage):
    return send_command(stage.cluster.running[0], "GET", "/v1/status")["servers"][1]


@pytest.mark.parametrize("release", [MYSQL, pytest.param(MARIADB, marks=pytest.mark.long)])
def test_candidate_that_numbers_its_rows_otherwise_is_not_promoted(begin, release):
    stage = begin(release, nodes=1)
    source, candidate = stage.servers
    assert candidate_status(stage)["proved"]
    source.sql("CREATE DATABASE crm", "CREATE TABLE crm.people (name VARCHAR(20))")
    with source.connect() as slow:  # the source stores the rows in this order, and logs them in the other
        slow.begin()
        slow.query("INSERT INTO crm.people VALUES ('first')")
        source.sql("INSERT INTO crm.people VALUES ('second')")
        slow.commit()
    source.sql("ALTER TABLE crm.people ADD id BIGINT AUTO_INCREMENT PRIMARY KEY")
    with pytest.raises(CommandRefused, match=r"differs from the source|has not been compared"):
        stage.promote(candidate)
    wait_until(lambda: candidate_status(stage)["differs"], 60, "the comparison")


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_comparison_is_repeated_after_a_failure(begin, release):
    stage = begin(release, nodes=1)
    source, _ = stage.servers
    source.sql("CREATE DATABASE crm", "CREATE TABLE crm.t (n INT)", f"REVOKE LOCK TABLES ON *.* FROM {ADMIN_USER}")
    source.sql("ALTER TABLE crm.t ADD id SERIAL")
    wait_unprotected_reason(stage, "lacks LOCK TABLES")
    source.sql(f"GRANT LOCK TABLES ON *.* TO {ADMIN_USER}")
    stage.wait_protected()


@pytest.mark.parametrize("release", [pytest.param(MYSQL, marks=pytest.mark.long), MARIADB])
def test_new_source_has_the_time_zone_of_the_old_one_also_after_a_restart(begin, release):
    stage = begin(release, nodes=1)
    source, candidate = stage.servers
    wait_caught_up(source, candidate)
    source.sql("SET GLOBAL time_zone = '+02:00'")
    stage.promote(candidate)
    assert candidate.value("SELECT @@GLOBAL.time_zone") == "+02:00"
    candidate.kill()
    candidate.start()
    wait_until(lambda: not candidate.value("SELECT @@GLOBAL.read_only"), 90, "the source to be opened")
    assert candidate.value("SELECT @@GLOBAL.time_zone") == "+02:00"


@pytest.mark.long
def test_switch_that_refuses_statements_reaches_a_candidate_only_with_its_promotion(begin):
    stage = begin(MARIADB, nodes=1)
    source, candidate = stage.servers
    source.sql("SET GLOBAL innodb_force_primary_key = ON, GLOBAL time_zone = '+02:00'")
    wait_until(lambda: candidate.value("SELECT @@GLOBAL.time_zone") == "+02:00", 60, "the source's settings")
    source.sql(
        "CREATE DATABASE crm",
        "SET GLOBAL innodb_force_primary_key = OFF",
        "CREATE TABLE crm.without_key (n INT)",
        "SET GLOBAL innodb_force_primary_key = ON",
    )
    stage.promote(candidate)
    assert candidate.value("SELECT @@GLOBAL.innodb_force_primary_key") == 1
