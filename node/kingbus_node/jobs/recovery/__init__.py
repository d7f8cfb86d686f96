"""Getting data back: backups, restores, and the search for transactions and their undoing."""
