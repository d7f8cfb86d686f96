"""Switchover and failover: promotes another database server to be the source."""
