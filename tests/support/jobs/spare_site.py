"""A source with an archive and a spare server, on which tests run ``kingbus binlogs undo --spare``."""

import os
from unittest import mock

from support.jobs.restoring_into import ArchivedSource
from support.jobs.undo_site import UndoSite
from support.jobs.undoing import contents

STATEMENT = "SET binlog_format = STATEMENT; "
ITEMS = "CREATE TABLE {0} (id INT PRIMARY KEY, price INT); INSERT INTO {0} VALUES (1, 1), (2, 2), (3, 3), (4, 4)"


class SpareSite(UndoSite):
    """The database ``twin`` gets all the `work` of ``d``, and none of its mistakes."""

    def __init__(self, pool, release, options=None):
        self.archived, self.spare = ArchivedSource(pool, release, options), pool.server(release)
        super().__init__(self.archived.source, self.archived.node, self.archived.directory)

    def begin(self, *scripts):
        self.emptied().run("DROP DATABASE IF EXISTS twin; CREATE DATABASE twin CHARSET utf8mb4")
        self.work("; ".join(scripts))
        self.archived.back_up()

    def work(self, script):
        self.run(script)
        self.run(f"USE twin; {script}")

    def with_spare(self, *arguments, code=0, server=None):
        spare = f"--spare=127.0.0.1:{(server or self.spare).port}"
        with mock.patch.dict(os.environ, PATH=self.archived.environment["PATH"]):
            return self.undo(*arguments, spare, f"--config={self.archived.config}", code=code)

    def assert_equals_twin(self):
        assert self.rows() == {table: rows for table, (rows, _) in contents(self.source, "twin").items()}
