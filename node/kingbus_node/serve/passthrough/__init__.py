"""Query pass-through: the SQL of a user with ``query_as`` runs on the source, but the node still serves the binlogs.

The core process decides where sessions connect (`route`) and ends them when that changes. In a serve process, `session`
sends each command to the node or over an `upstream` connection, as `statements` classifies it.
"""
