"""A substitute for the image prom/mysqld-exporter, which the local cluster cannot pull: Debian's build of it."""

from scripts.release.image import Buildah
from support.tools import mysqld_exporter

IMAGE = "localhost/kingbus-e2e-mysqld-exporter:0.17"

_PROGRAM = "/usr/local/bin/mysqld_exporter"


def build(builder: Buildah, name: str = IMAGE) -> str:
    """Build the image and return its name."""
    program = mysqld_exporter.ensure()
    container = builder.run("from", "--pull-never", *builder.policy(), builder.base())
    try:
        builder.run("add", "--quiet", container, str(program), _PROGRAM)
        path = "PATH=/usr/local/bin:/usr/bin:/bin"
        builder.run("config", "--env", path, "--user", "nobody", "--entrypoint", f'["{_PROGRAM}"]', container)
        builder.run("commit", "--quiet", *builder.policy(), container, name)
    finally:
        builder.run("rm", container)
    return name
