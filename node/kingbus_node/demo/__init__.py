"""``kingbus demo`` (start at `scenario`), and the servers, nodes and workloads that it shares with the tests."""
