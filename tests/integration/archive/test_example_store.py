"""The object store of deploy/example works with its pod's arguments and Secrets."""

import contextlib
import subprocess

import yaml
from support.object_stores import object_store
from support.paths import ROOT

from kingbus_node.archive.bucket import Bucket, BucketError
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.waiting import wait_until


def test_example_store_takes_objects_with_the_example_key(tmp_path):
    *secrets, _, pods = yaml.safe_load_all((ROOT / "deploy/example/store.yaml").read_text())
    for secret in secrets:
        for name, text in secret["stringData"].items():
            (tmp_path / name).write_text(text)
    (container,) = pods["spec"]["template"]["spec"]["containers"]
    ports = {name: object_store._two_ports() for name in ("s3", "master", "volume", "filer")}
    arguments = [one.replace("=/data", "=.").replace("=/etc/store", "=.") for one in container["args"]]
    arguments += ["-s3.ip.bind=127.0.0.1", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
    arguments += [f"-{name}.port={port.number}" for name, port in ports.items()]  # the last value of an option counts
    endpoint, key = f"http://127.0.0.1:{ports['s3'].number}", tmp_path / "credentials"
    bucket = Bucket(ArchiveSettings(url="s3://binlogs/orders", endpoint=endpoint, credentials_file=key))

    def stores():
        with contextlib.suppress(BucketError):
            bucket.create("a/object", b"binlog")
            return bucket.read("a/object", 6) == b"binlog"

    with subprocess.Popen([object_store.program(), *arguments], cwd=tmp_path) as server:
        try:
            wait_until(stores, 120, "the store to take an object")
        finally:
            server.kill()
