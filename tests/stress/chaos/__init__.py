"""``make chaos``: inject faults into a real cluster under load, alone and in pairs, and check every transaction."""
