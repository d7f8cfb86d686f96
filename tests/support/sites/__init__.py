"""Simulated sites: network namespaces, with links between them that can be slow, lossy or cut."""
