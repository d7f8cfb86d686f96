"""Long runs with faults, which `make help` lists."""
