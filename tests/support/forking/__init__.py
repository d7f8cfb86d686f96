"""Starts nodes and commands by forking a process that has already imported their code.

Imports are most of what such a start costs, and the suite has thousands. A fork is still a process of its own, with
the real command line, environment, working directory, standard streams and exit code. Only its `/proc` entries and its
resident memory differ: tests that look at those carry the marker ``exec_nodes``, or use ``subprocess`` directly.

- `fork_server`: the process that has imported one version of Kingbus, and forks on request
- `launcher`: a stand-in for the program ``kingbus``, for shells
- `client`: what tests use
"""
