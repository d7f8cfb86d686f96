"""The I/O around the decisions: observe, plan, act and report; work queue; leader election. Start at `reconcile`.

`run` assembles the process. Only `watch` uses kopf, which runs in a thread of its own.
"""
