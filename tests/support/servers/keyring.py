"""MySQL servers that can encrypt their tables and binlogs."""

import json
import re
from dataclasses import replace
from pathlib import Path

from kingbus_node.demo.servers.instance import Server


def with_keyring(server: Server) -> Server:
    """Give component_keyring_file, with keys of its own, to a MySQL server that has not started yet."""
    programs, script = server.directory / "programs", server.binaries.server.read_text()
    (plugins,) = re.findall(r"--plugin-dir=(\S+)", script)
    ours, program = programs / "plugins", programs / "mysqld"
    ours.mkdir(parents=True)
    for library in Path(plugins).glob("*.so"):
        (ours / library.name).symlink_to(library)
    (programs / "mysqld.my").write_text(json.dumps({"components": "file://component_keyring_file"}))
    (ours / "component_keyring_file.cnf").write_text(json.dumps({"path": str(programs / "keys"), "read_only": False}))
    # The server looks for mysqld.my in the directory of its argv[0], which a loader may set.
    script = re.sub(r"--argv0 \S+", f"--argv0 {program}", script).replace("\nexec ", f"\nexec -a {program} ")
    program.write_text(script.replace("#!/bin/sh", "#!/bin/bash").replace(plugins, str(ours)))
    program.chmod(0o755)
    server.binaries = replace(server.binaries, server=program)
    return server
