"""``kingbus binlogs`` and its subcommands."""
