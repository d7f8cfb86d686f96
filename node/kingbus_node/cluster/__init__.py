"""The sockets, threads and storage that run the Raft core. Start at `cluster` (the interface) and `loop`."""
