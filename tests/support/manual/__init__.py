"""Runs the manual's commands as a reader would, and generates its page on compatibility.

Start with `reader`. It compares what a command prints with the page, by the rules in `outputs`.

`documents`      extracts the code blocks of a page
`shell`          a shell that runs those blocks against real nodes and servers
`reader`         types a page's commands, and checks their output
`manual_shop`    the manual's example: the source db1, its database, and a node
`installed`      running clusters that ``kingbus source prepare`` and ``kingbus setup`` have made
`runbook`        runs the tasks that switch the source and replay missing transactions
`scraping`       runs a real Prometheus with the manual's configuration
`week`           an administrator who works only from the manual, and the record of what that takes
`compatibility`  a pytest plugin that generates ``docs/reference/compatibility.md``
"""
