"""A substitute for the official MySQL image, which the local cluster cannot pull: the cached MySQL on Debian.

It has that image's paths, user and option files, and mysql_entrypoint.sh sets up a new server with the same effects.
It does not switch from root to that user, and ignores the variables that Kingbus's manifests do not use.
"""

import tempfile
from pathlib import Path

from scripts.release.image import Buildah

from kingbus_node.demo.servers import releases

IMAGE = "localhost/kingbus-e2e-mysql:8.4"
NEXT_IMAGE = "localhost/kingbus-e2e-mysql:9.7"
ENTRYPOINT = Path(__file__).with_name("mysql_entrypoint.sh")

_PROGRAMS = "mysqld", "mysql", "mysqladmin", "mysqldump", "mysql_tzinfo_to_sql"
OPTIONS = """[mysqld]
datadir = /var/lib/mysql
socket = /var/run/mysqld/mysqld.sock
pid-file = /var/run/mysqld/mysqld.pid
secure-file-priv = /var/lib/mysql-files
skip-name-resolve
# These are for the cached build, and for a machine that runs many servers.
basedir = /opt/mysql
plugin-dir = /opt/mysql/lib/plugin
lc-messages-dir = /opt/mysql/share/mysql
innodb-use-native-aio = OFF

[client]
socket = /var/run/mysqld/mysqld.sock

!includedir /etc/mysql/conf.d/
"""
_NEXT_SERVER = """#!/bin/sh
# Debian's build needs a newer C library than the image has, so it runs with its own loader.
usr=/opt/mysql-9.7
libraries=$(echo $usr/lib/*-linux-gnu)
exec "$libraries"/ld-linux*.so.* --argv0 mysqld --library-path "$libraries" $usr/sbin/mysqld "$@" \\
    --basedir=$usr --plugin-dir=$usr/lib/mysql/plugin --lc-messages-dir=$usr/share/mysql
"""
DIRECTORIES = {
    "/var/lib/mysql": ("999:999", "1777"),
    "/run/mysqld": ("999:999", "1777"),
    "/var/lib/mysql-files": ("999:999", "750"),
    "/etc/mysql/conf.d": ("0:0", "755"),
    "/docker-entrypoint-initdb.d": ("0:0", "755"),
}


def build(builder: Buildah, name: str = IMAGE) -> str:
    """Build the image and return its name."""
    root = releases.ensure("mysql-8.4", print).directory / "root"
    container = builder.run("from", "--pull-never", *builder.policy(), builder.base())

    def add(source: Path, target: str, *options: str) -> None:
        builder.run("add", "--quiet", *options, container, str(source), target)

    try:
        with tempfile.TemporaryDirectory() as scratch:
            options, parent = Path(scratch, "my.cnf"), Path(scratch, "parent")
            options.write_text(OPTIONS)
            add(options, "/etc/my.cnf", "--chmod=644")
            for path, (owner, mode) in DIRECTORIES.items():
                directory = parent / Path(path).name  # the mode applies only to what is inside the source
                directory.mkdir(parents=True)
                add(parent, str(Path(path).parent), f"--chown={owner}", f"--chmod={mode}")
                directory.rmdir()
        add(ENTRYPOINT, "/usr/local/bin/docker-entrypoint.sh", "--chmod=755")
        for part in (*(f"bin/{program}" for program in _PROGRAMS), "lib", "share/mysql"):
            add(root / part, f"/opt/mysql/{part}")
        path = "PATH=/opt/mysql/bin:/usr/local/bin:/usr/bin:/bin"
        builder.run("config", "--env", path, "--entrypoint", '["docker-entrypoint.sh"]', "--cmd", "mysqld", container)
        builder.run("commit", "--quiet", *builder.policy(), container, name)
    finally:
        builder.run("rm", container)
    return name


def build_next(builder: Buildah) -> str:
    """Build the image of MySQL 9.7 and return its name. It is `IMAGE` with another server, and the same clients."""
    usr = releases.ensure("mysql-9.7", print).directory / "root/usr"
    container = builder.run("from", "--pull-never", *builder.policy(), IMAGE)
    try:
        for part in ("sbin", "lib", "share/mysql"):
            builder.run("add", "--quiet", container, str(usr / part), f"/opt/mysql-9.7/{part}")
        with tempfile.TemporaryDirectory() as scratch:
            (server := Path(scratch, "mysqld")).write_text(_NEXT_SERVER)
            builder.run("add", "--quiet", "--chmod=755", container, str(server), "/opt/mysql/bin/mysqld")
        builder.run("commit", "--quiet", *builder.policy(), container, NEXT_IMAGE)
    finally:
        builder.run("rm", container)
    return NEXT_IMAGE
