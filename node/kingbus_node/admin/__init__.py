"""The admin HTTP API, for the status page, probes, Prometheus and the CLI. Start at `routes` and `backend`."""
