"""Runs a slice of the tests on the image's version of Python, which is seldom that of a developer or of CI."""

from __future__ import annotations

import os
import subprocess

from support.paths import ROOT
from support.tools import conda_python

SLICE = (
    "unit/admin/test_certificate_reload.py",
    "unit/cluster/test_peer_tls.py",
    "unit/dbserver/test_option_file.py",
    "unit/operator/test_api_server_certificates.py",
    "unit/util/test_company_ca.py",
    "unit/util/test_memory_file.py",
    "unit/util/test_secret_encodings.py",
    "unit/util/test_tls_errors.py",
    "clients/test_mysql_replicas.py::test_mysql_replica_converges[mysql-8.4-semi-sync]",
)
"""TLS and files, in which versions and builds of Python differ, and a whole node between real servers."""


def test_slice_passes_on_the_python_of_the_image(tmp_path_factory):
    assert f"BASE_IMAGE=python:{conda_python.OF_IMAGE}-" in (ROOT / "Dockerfile").read_text()
    python = conda_python.ensure_environment(conda_python.OF_IMAGE)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment["PYTHONPATH"] = f"{ROOT / 'node'}:{ROOT / 'operator'}"
    options = ["-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path_factory.mktemp('py')}"]
    tests = [f"tests/{name}" for name in SLICE]
    subprocess.run([python, "-m", "pytest", *options, *tests], cwd=ROOT, env=environment, check=True)
