"""A release of the chart kingbus-mysql."""

from pathlib import Path

import yaml
from support import outputs
from support.manual.documents import blocks
from support.object_stores.object_store import ObjectStore

from e2e.helpers import Sandbox, environment, items, pull_policy
from e2e.restore_pods import MYSQL_IMAGE
from e2e.shop import Application, Shop
from kingbus_operator.planning.observed import dig

CHART = "deploy/helm/kingbus-mysql"
PAGE = "docs/tasks/kubernetes-run-mysql.md"


class Database(Shop):
    """The release `shop`. `values` are those that the next Helm command gets."""

    def __init__(self, stage: Sandbox, directory: Path, image: str, store: ObjectStore) -> None:
        stage.name = "shop"
        super().__init__(stage, directory)
        self.store = store
        self.application = Application(stage, "ledger")
        self.application.ledger.pause = 0.1
        address = environment("E2E_ADDRESS")
        stage.secret("bucket", credentials=Path(str(store.settings()["credentials_file"])).read_text())
        self.values = {
            "image": image_values(MYSQL_IMAGE),
            "kingbus": {
                "image": image_values(image),
                "spec": {"storage": {"size": "1Gi"}, "imagePullPolicy": pull_policy(image)},
            },
            "storage": {"size": "1Gi"},
            "resources": {"requests": {"cpu": "100m", "memory": "512Mi"}},
            "myCnf": "innodb_buffer_pool_size = 128M",
            "spread": "Preferred",  # there are two hosts
            "application": {"database": "my_shop", "user": "shop"},
            "archive": {
                "url": "s3://binlogs/shop",
                "endpoint": f"http://{address}:{stage.pool.proxy(store.port, address).port}",
                "credentialsSecretRef": {"name": "bucket"},
                "backups": {"schedule": "@yearly"},
            },
        }

    def helm(self, verb: str, *options: str, chart: str | Path = CHART, **changes: object) -> None:
        """Install or upgrade the release, and wait for its pods and for protection."""
        self.start_helm(verb, *options, chart=chart, **changes)
        self.wait_settled()

    def start_helm(
        self, verb: str, *options: str, chart: str | Path = CHART, program: str | Path = "helm", **changes: object
    ) -> None:
        """Run Helm with these changes to the values, and wait only as its `options` say."""
        self.values |= changes
        (self.directory / "values.yaml").write_text(yaml.safe_dump(self.values))
        self.shell.run(f"{program} {verb} shop {chart} -f values.yaml {' '.join(options)}")

    def wait_settled(self) -> None:
        self.shell.run("kubectl wait blc shop --for=condition=Reconciling=false --timeout=12m")
        outputs.check(PAGE, "## Check the result", self.shell.run(*blocks(PAGE, "## Check the result")))
        self.stage.wait(self.is_updated, "all servers to be updated and ready")
        self.stage.wait(lambda: self.stage.condition("Reconciling").get("reason") == "Finished", "the rollout to end")

    def is_updated(self) -> bool:
        found = self.stage.get("statefulset", "shop-mysql")
        counts = {dig(found, "status", key) for key in ("replicas", "updatedReplicas", "readyReplicas")}
        is_observed = dig(found, "status", "observedGeneration") == dig(found, "metadata", "generation")
        return is_observed and counts == {dig(found, "spec", "replicas")}

    def uid(self, pod: str) -> object:
        """Return the uid of a pod, or None if it is terminating."""
        metadata = self.stage.get("pod", pod)["metadata"]
        return None if dig(metadata, "deletionTimestamp") else dig(metadata, "uid")

    def move_source_to(self, pod: str) -> None:
        if self.source() != pod:
            self.shell.run(f"kubectl kingbus source promote {pod}.shop-mysql:3306")
        self.wait_protected(pod)
        self.wait_settled()

    def variables(self, pod: str, *names: str) -> list[str]:
        return self.sql(pod, f"SELECT {', '.join(f'@@GLOBAL.{name}' for name in names)}").split("\t")

    def verify(self, pod: str) -> None:
        """Compare a replica with the command that the status advises, which names no login."""
        self.shell.run(f"kubectl kingbus replicas verify {pod}.shop-mysql:3306 --clear-mark")

    def secrets(self) -> dict[str, object]:
        generated = items("secrets", self.stage.namespace, "app.kubernetes.io/part-of=kingbus,!app.kubernetes.io/name")
        return {str(dig(one, "metadata", "name")): one["data"] for one in generated}

    def routed_pod(self) -> object:
        """Return the pod that the source's EndpointSlice names."""
        return dig(self.stage.get("endpointslice", "shop-source"), "endpoints", 0, "targetRef", "name")

    def assert_no_commit_is_lost(self) -> None:
        self.application.wait_writing()
        self.stage.wait(lambda: self.routed_pod() == self.source(), "the status and the Service to name the source")
        assert self.lost_commits(self.application.ledger.confirmed, self.source()) == []


def image_values(image: str) -> dict[str, str]:
    repository, _, tag = image.rpartition(":")
    return {"repository": repository, "tag": tag, "pullPolicy": pull_policy(image)}
