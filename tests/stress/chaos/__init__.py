"""Faults of a real cluster under load, alone and in pairs, and what became of every transaction: ``make chaos``."""
