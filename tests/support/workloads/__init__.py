"""Work that an application does on a source while a test runs.

Random schemas for the tests of copies are in `random_data`. `failover.workload` and `filters.workload` serve only
their own test beds.

`workload`        writes every kind of data that goes through a binlog
`cdc_workload`    the part of that which every CDC library can read
`random_changes`  random transactions on tables with every column type and every shape of key
`long_query`      a report that keeps a table open
`repeating`       repeats a function in a background thread
"""
