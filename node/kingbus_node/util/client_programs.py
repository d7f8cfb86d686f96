"""The scripts with which an init container copies a server's client programs, which the Kingbus image lacks.

They copy the dynamic loader and the libraries too, so that any C library will do.
"""

from typing import Final

_COPY: Final = r"""mkdir -p /tools/bin /tools/lib
for name in NAMES; do
  program=$(command -v $name) || continue
  libraries=$(ldd "$program" | grep -o '/[^ ]*')
  # Before version 2.34, glibc loads these to resolve host names.
  resolvers=$(ls $(dirname $(echo "$libraries" | grep /libc.so))/lib*.so.2 | grep -E 'nss_(dns|files)|resolv' || :)
  for file in "$program" $libraries $resolvers; do cp -Lf "$file" /tools/lib; done
  loader=$(basename $(echo "$libraries" | grep /ld-))
  printf '#!/bin/sh\nexec /tools/lib/%s --library-path /tools/lib /tools/lib/%s "$@"\n' $loader $name > /tools/bin/$name
  chmod +x /tools/bin/$name
done
"""


def _script(names: str, pattern: str, what: str) -> str:
    check = f"ls /tools/bin | grep {pattern} || {{ echo 'this image has no {what}: use that of your server'; exit 1; }}"
    return f"{_COPY.replace('NAMES', names)}{check}\n"


COPY_TOOLS: Final = _script("mysql mysqldump mariadb mariadb-dump", "dump", "mysqldump or mariadb-dump")
"""For the scheduled backups of earlier releases, which run a dump tool."""
COPY_CLIENT: Final = _script("mysql mariadb", ".", "mysql or mariadb client")
"""For loading a dump. The manifests in deploy/restore have the same text."""
