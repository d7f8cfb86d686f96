"""Switchover and failover: promotes another server to be the source. Start at `controller`, then `promotion`."""
