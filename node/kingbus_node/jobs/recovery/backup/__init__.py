"""Taking, fetching and deleting backups. `archive.backups` stores them, and `copies.dump` takes the dump."""
