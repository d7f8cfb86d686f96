"""The SQL that a node answers itself. Start at `statements` (the parser) and `executor`."""
