"""A test bed for switchover and failover."""
