"""``kingbus backup`` and its subcommands."""
