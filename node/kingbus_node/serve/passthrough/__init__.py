"""Query pass-through: the SQL of a user with ``query_as`` runs on the source, but the node still serves the binlogs.

The core process decides where sessions connect (`route`) and ends them when that changes. In a serve process, `relay`
sends each command to the node or over a `relay_connection`, as `statements` classifies it.
"""
