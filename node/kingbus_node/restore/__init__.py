"""Recovery from an archive: to a point in time (start at `server` and `target`), or as a new cluster (`bootstrap`)."""
