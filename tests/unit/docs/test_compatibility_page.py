"""The version matrix shows exactly the pairs of client and source that were tested."""

from support.manual.compatibility import render


def test_matrix_groups_client_versions_and_leaves_untested_pairs_empty():
    works = [
        ("MySQL 9.7.4 replica", "TLS", "MySQL 9.7.4"),
        ("MySQL 5.6.24 replica", "auto-position", "MySQL 9.7.4"),
        ("go-mysql canal v1.13.0", "GTID", "MariaDB 10.11.18"),
    ]
    reads = [("XA", "MariaDB 10.11.18"), ("XA", "MySQL 9.7.4"), ("tags", "MySQL 9.7.4")]
    lines = render(works, reads, []).splitlines()
    assert "| client | MySQL 9.7.4 | MariaDB 10.11.18 |" in lines
    assert "| MySQL replica | 5.6.24, 9.7.4 |  |" in lines
    assert "| go-mysql canal |  | 1.13.0 |" in lines
    assert "| MySQL replica | TLS · auto-position |" in lines
    assert "| MySQL 9.7.4, MariaDB 10.11.18 | XA |" in lines
    assert "| MySQL 9.7.4 | tags |" in lines
