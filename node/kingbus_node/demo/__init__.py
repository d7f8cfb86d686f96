"""``kingbus demo`` (start at `leader_loss`), and the servers, nodes and workloads that it shares with the tests."""
