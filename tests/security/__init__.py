"""Programs that speak a protocol properly, and mean harm."""
