"""Table filters on real servers: a model of a filter, a workload that marks its data, and a recording proxy."""
