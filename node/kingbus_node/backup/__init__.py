"""Taking and deleting backups. `archive.backups` stores them, and `provision.dump` runs the dump tool."""
