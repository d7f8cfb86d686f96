"""Small asynchronous clients of the Kubernetes API (`client`) and of the nodes' admin API (`nodes`).

`node_status` turns a node's responses into the planner's views, after `lenient` has decoded them.
"""
