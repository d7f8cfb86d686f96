"""Taking and deleting backups. `archive.backups` stores them, and `provision.dump` takes the dump."""
