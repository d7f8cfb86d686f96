"""Reads the managed servers, through `dbserver.managed`. An `Observation` is made of these polls.

`monitor`          polls each server in its own thread. Start here
`connections`      opens every connection to a server or a node, so that the simulator can replace them
`behaviour_watch`  reads each server's behaviour, and carries the source's settings
`fence_watch`      reads whether a server has the shutdown hook, and whether applications would pass its fence
`applied_lag`      measures a server's lag, and `backlog` its apply rate
"""
