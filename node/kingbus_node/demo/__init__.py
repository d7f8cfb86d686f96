"""``kingbus demo``, and the throwaway servers, nodes and workloads that it shares with the tests."""
