"""The script with which an init container copies a server's client programs, which the Kingbus image lacks.

It copies the dynamic loader and the libraries too, so that any C library will do.
"""

from typing import Final

COPY_CLIENT: Final = r"""mkdir -p /tools/bin /tools/lib
for name in mysql mariadb; do
  program=$(command -v $name) || continue
  libraries=$(ldd "$program" | grep -o '/[^ ]*')
  # Before version 2.34, glibc loads these to resolve host names.
  resolvers=$(ls $(dirname $(echo "$libraries" | grep /libc.so))/lib*.so.2 | grep -E 'nss_(dns|files)|resolv' || :)
  for file in "$program" $libraries $resolvers; do cp -Lf "$file" /tools/lib; done
  loader=$(basename $(echo "$libraries" | grep /ld-))
  printf '#!/bin/sh\nexec /tools/lib/%s --library-path /tools/lib /tools/lib/%s "$@"\n' $loader $name > /tools/bin/$name
  chmod +x /tools/bin/$name
done
ls /tools/bin | grep . || { echo 'this image has no mysql or mariadb client: use that of your server'; exit 1; }
"""
"""For loading a dump. The manifests in deploy/restore have the same text."""
