"""The jobs that a DBA runs. Each takes a `context.JobContext` and a frozen request. The daemon imports none."""
