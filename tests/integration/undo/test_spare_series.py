"""``binlogs undo --spare`` compares the tables only once for many transactions with cascades."""

from contextlib import contextmanager
from unittest import mock

import pytest
from support.jobs.spare_site import STATEMENT, SpareSite

from kingbus_node.jobs.recovery.undo.mistake import Mistake
from kingbus_node.jobs.recovery.undo.spare import steps

ROW = "SET binlog_format = ROW; "
CASCADE = "ON DELETE CASCADE ON UPDATE CASCADE"
SHOP = (
    "CREATE TABLE region (id INT KEY); INSERT INTO region VALUES (1), (2)",
    f"CREATE TABLE p (id INT KEY, region INT, FOREIGN KEY (region) REFERENCES region (id) {CASCADE})",
    f"INSERT INTO p VALUES {', '.join(f'({n}, {1 + n // 199})' for n in range(1, 200))}",
    f"CREATE TABLE c (id INT KEY, p INT, note VARCHAR(9), FOREIGN KEY (p) REFERENCES p (id) {CASCADE})",
    "INSERT INTO c SELECT id, id, 'a' FROM p; INSERT INTO c SELECT 1000 - id, id, NULL FROM p",
    "CREATE TABLE g (id INT KEY, c INT, n INT, FOREIGN KEY (c) REFERENCES c (id) ON DELETE SET NULL)",
    "CREATE TABLE u (id INT KEY, c INT UNIQUE, FOREIGN KEY (c) REFERENCES c (id) ON DELETE SET NULL)",
    "INSERT INTO g SELECT id, id, 0 FROM c; INSERT INTO u SELECT id, id FROM c",
    f"CREATE TABLE keyless (p INT, FOREIGN KEY (p) REFERENCES p (id) {CASCADE}); INSERT INTO keyless SELECT p FROM c",
    "CREATE TABLE tree (id INT KEY, up INT, FOREIGN KEY (up) REFERENCES tree (id) ON DELETE CASCADE)",
    "INSERT INTO tree VALUES (2, NULL), (3, 2), (1, 3), (4, NULL); CREATE TABLE other (id INT KEY)",
)


@pytest.fixture(scope="module", params=["mariadb-10.11", pytest.param("mysql-8.4", marks=pytest.mark.long)])
def site(request, module_pool):
    yield SpareSite(module_pool, request.param)
    module_pool.close()


def delete(site, ids):
    return site.mistake(ROW + "; ".join(f"DELETE FROM p WHERE id = {one!r}" for one in ids))


def mistakes_between_other_work(site):
    site.begin(*SHOP)
    names = delete(site, [1])
    site.work(
        ROW + "UPDATE c SET note = 'newer' WHERE id = 2; INSERT INTO c VALUES (500, 2, 'added'); "
        "UPDATE c SET p = 180 WHERE id = 3; UPDATE c SET p = 3 WHERE id = 181; UPDATE g SET n = 1 WHERE id < 3; "
        "UPDATE c SET note = 'b' WHERE id = 182; UPDATE c SET note = 'a' WHERE id = 182; "
        "DELETE FROM c WHERE id = 998; DELETE FROM p WHERE id = 190; DELETE FROM region WHERE id = 2"
    )
    site.work(STATEMENT + "INSERT INTO other VALUES (1)")
    site.rotate()
    names += delete(site, [2, 3])
    return names + site.mistake(ROW + "UPDATE p SET id = 400 WHERE id = 4; DELETE FROM tree WHERE id = 2")


@contextmanager
def differences():
    found = []
    with mock.patch.object(Mistake, "add_difference", autospec=True, side_effect=Mistake.add_difference) as add:
        yield found
    for _, original, run, _ in (call.args for call in add.call_args_list):
        for change in run.changes():
            images = [image and run.table.values(image) for image in (change.before, change.after)]
            found.append((original.name, run.table.map.name, images))


def test_many_cascading_deletes_are_undone_and_the_work_between_them_stays(site):
    names = mistakes_between_other_work(site) + delete(site, range(5, 155))
    assert "Find the rows that 155 transactions have changed" in site.with_spare(*names, "--dry-run")["stderr"]
    assert "nothing is restored" in site.with_spare(*names[-2:])["stderr"]
    assert site.with_spare(*names)["rows_undone_before"] == 18
    site.assert_equals_twin()


@pytest.mark.long
def test_series_gives_the_same_changes_in_the_same_order_as_single_comparisons(site):
    names = mistakes_between_other_work(site)
    with differences() as traced:
        assert "one by one" not in site.with_spare(*names, "--dry-run")["stderr"]
    site.spare.sql("SET sql_log_bin = 0", "DROP TABLE kingbus_undo.record")
    with differences() as compared, mock.patch.object(steps, "MIN_SERIES", 100):
        assert f"Find the rows that {names[1]} has" in site.with_spare(*names, "--dry-run")["stderr"]
    assert traced
    assert traced == compared


@pytest.mark.parametrize("setting", [STATEMENT, ROW + "SET binlog_row_image = MINIMAL; "], ids=["statement", "minimal"])
@pytest.mark.long(but="mariadb*statement")
def test_series_that_cannot_be_traced_is_refused_before_the_load(site, setting):
    site.begin(*SHOP)
    names = delete(site, range(1, 101))
    site.work(setting + "UPDATE c SET note = 'b' WHERE id = 101")
    refused = site.with_spare(*names, *delete(site, [101]), code=3)
    assert refused["reason"] == "too_large"
    assert "from backup" not in refused["stderr"]


@pytest.mark.long
def test_keys_that_match_only_by_collation_are_compared_one_by_one(site):
    site.begin(
        "CREATE TABLE p (id CHAR(1) KEY); INSERT INTO p VALUES ('a'), ('b'), ('c'), ('d'), ('e')",
        f"CREATE TABLE c (p CHAR(1) KEY, FOREIGN KEY (p) REFERENCES p (id) {CASCADE})",
        "INSERT INTO c SELECT UPPER(id) FROM p",
    )
    assert "do not explain all changes to d.c" in site.with_spare(*delete(site, "abcde"))["stderr"]
    site.assert_equals_twin()
