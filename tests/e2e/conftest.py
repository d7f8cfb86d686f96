"""Fixtures: one release of the chart for all tests, and a namespace with a source for each test.

The tests may run in any order: a test that changes the release or a Kubernetes node must restore it.
"""

import itertools
import os
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from support.object_stores.object_store import ObjectStore
from support.testbeds.fixtures import Pool

from e2e.database_chart import Database
from e2e.helpers import KubectlError, Machine, Release, Sandbox, create_namespace, environment, kubectl
from e2e.operator_upgrade import OperatorUpgrade

collect_ignore_glob = [] if os.environ.get("KINGBUS_E2E") else ["test_*.py"]
"""The tests need a Kubernetes cluster; `make e2e` finds or creates one."""

_numbers = itertools.count(1)
_STAGES = pytest.StashKey[list[Sandbox]]()


@pytest.fixture(scope="session")
def image() -> str:
    """The image's name on the Kubernetes nodes."""
    return environment("E2E_IMAGE")


@pytest.fixture(scope="session")
def next_image() -> str:
    """The same image under another name."""
    return environment("E2E_IMAGE_NEXT")


@pytest.fixture(scope="session")
def mirror(request: pytest.FixtureRequest, image: str) -> Iterator[str]:
    """The image name that pods get: platform.yaml rewrites it, if this Kubernetes has mutating admission policies."""
    name = os.environ.get("E2E_IMAGE_MIRROR", image)
    text = (Path(__file__).parent / "platform.yaml").read_text().replace("IMAGE", image).replace("MIRROR", name)
    try:
        kubectl("apply", "-f", "-", text=text)
    except KubectlError as error:
        if "no matches for kind" not in str(error):
            raise
        capture = request.config.pluginmanager.get_plugin("capturemanager")
        assert capture is not None
        with capture.global_and_fixture_disabled():
            print(f"\nno policy changes objects in these tests: {error}")
        yield image
        return
    yield name
    kubectl("delete", "-f", "-", "--ignore-not-found", text=text)


@pytest.fixture(scope="session")
def release(image: str, mirror: str) -> Iterator[Release]:
    """The installed operator. KINGBUS_E2E_KEEP=1 leaves it installed, so that the next run starts faster."""
    del mirror
    yield from _installed(Release(), image)


@pytest.fixture(scope="session")
def neighbour(release: Release, next_image: str) -> Iterator[Release]:
    """A second release with another image, which manages clusters of the class `other` in all namespaces."""
    del release
    options = ("--set", "operatorClass=other", "--set", "replicas=1")
    yield from _installed(Release("other", "other-kingbus-operator", "kingbus-other", options), next_image)


def _installed(chart: Release, image: str) -> Iterator[Release]:
    chart.install(image)
    yield chart
    if os.environ.get("KINGBUS_E2E_KEEP") != "1":
        chart.uninstall()


@pytest.fixture
def operator_upgrade(release: Release, neighbour: Release, image: str, next_image: str) -> Iterator[OperatorUpgrade]:
    """A way to replace the operator with that of an earlier release. This release is installed again afterwards."""
    upgrade = OperatorUpgrade(release, neighbour, image)
    yield upgrade
    upgrade.restore(next_image)


@pytest.fixture
def empty(request: pytest.FixtureRequest, release: Release, pool: Pool) -> Iterator[Sandbox]:
    """A namespace with nothing in it."""
    del release
    created = Sandbox(f"e2e-{os.getpid()}-{next(_numbers)}", pool)
    stages = request.config.stash.setdefault(_STAGES, [])
    stages.append(created)
    try:
        create_namespace(created.namespace)
        yield created
    finally:
        stages.remove(created)
        created.close()


@pytest.fixture
def stage(neighbour: Release, empty: Sandbox) -> Sandbox:
    """A namespace with Secrets and a source, but no cluster yet."""
    del neighbour
    empty.open()
    return empty


@pytest.fixture
def running(stage: Sandbox) -> Sandbox:
    """A running cluster of three nodes, and a replica that connects through the leader Service."""
    stage.apply(stage.manifest())
    stage.wait_settled(3)
    stage.add_replica()
    stage.assert_converges()
    return stage


@pytest.fixture
def database(empty: Sandbox, image: str, tmp_path: Path) -> Iterator[Database]:
    """A release of the chart kingbus-mysql, with an object store. It is not installed yet."""
    store = ObjectStore(tmp_path / "store").start().with_bucket()
    try:
        yield Database(empty, tmp_path, image, store)
    finally:
        store.stop()


@pytest.fixture(scope="session")
def machine() -> Machine:
    """The processes of pods."""
    return Machine()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the namespace's objects, events and logs to the report of a failed test."""
    report = yield
    if report.failed:
        for stage in item.config.stash.get(_STAGES, []):
            report.sections.append((f"namespace {stage.namespace}", stage.diagnostics()))
    return report
