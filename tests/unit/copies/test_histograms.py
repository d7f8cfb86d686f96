"""The histograms of a dump are found wherever its chunks end."""

from unittest import mock

import pytest

from kingbus_node.jobs.copies import histograms

DUMP = (
    b"-- a dump\nUSE `shop`;\n/*!80002 ANALYZE TABLE `a``b` UPDATE HISTOGRAM ON `price` WITH 100 BUCKETS */;\n"
    b"INSERT INTO t VALUES ('\\nUSE `text`;\\nANALYZE TABLE `t` UPDATE HISTOGRAM ON `v` WITH 1 BUCKETS;');\n"
    b"USE `crm`;\nANALYZE TABLE `people` UPDATE HISTOGRAM ON `age` WITH 8 BUCKETS;\n"
)


@pytest.mark.parametrize("size", [1, 7, 64, len(DUMP)])
def test_each_histogram_is_built_once_in_its_database(size: int) -> None:
    found, session = histograms.Histograms(), mock.Mock()
    for at in range(0, len(DUMP), size):
        found.read(DUMP[at : at + size])
    with mock.patch.object(histograms, "read_position", return_value=""):
        found.build(session)
    assert [call.args[1] for call in session.run.call_args_list] == [
        "ANALYZE LOCAL TABLE `shop`.`a``b` UPDATE HISTOGRAM ON `price` WITH 100 BUCKETS",
        "ANALYZE LOCAL TABLE `crm`.`people` UPDATE HISTOGRAM ON `age` WITH 8 BUCKETS",
    ]
