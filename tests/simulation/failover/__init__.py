"""Runs the product's failover, routing and healing code in virtual time, against models of the servers and of Raft.

Start at `scenario`, which draws the faults of a seed, and `checks`, which says what must hold.
"""
