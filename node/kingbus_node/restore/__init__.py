"""Point-in-time recovery and disaster recovery: everything that starts from an archive."""
