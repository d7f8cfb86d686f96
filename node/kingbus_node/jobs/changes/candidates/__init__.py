"""``kingbus candidates``: adds a failover candidate to a running cluster, or retires one."""
