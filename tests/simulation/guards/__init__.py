"""Removes each guard of `kingbus_node.failover` in turn, and reports those whose removal fails no test.

`syntax` finds the guards and gives each a switch. `trials` runs the tests with one switch off.
"""
