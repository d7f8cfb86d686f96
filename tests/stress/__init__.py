"""Long runs with faults, which `make help-stress` lists."""
