"""Small helpers that every layer may use. They do not depend on binlogs, the log or the cluster."""
