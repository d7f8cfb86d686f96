"""The command ``kingbus-operator``."""

import asyncio
import json
import logging
import os
import socket
import sys
from datetime import UTC, datetime
from pathlib import Path

import click

from kingbus_operator.api.crd import text
from kingbus_operator.build.common import ANY_ADDRESS
from kingbus_operator.kube.client import LoginError
from kingbus_operator.shell.reconcile import Settings
from kingbus_operator.shell.run import run

_OPTION = "KINGBUS_OPERATOR"
_OWN_NAMESPACE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")


@click.group(context_settings={"help_option_names": ["-h", "--help"], "auto_envvar_prefix": _OPTION})
def main() -> None:
    """Manage BinlogClusters on Kubernetes."""


@main.command()
def crd() -> None:
    """Print the CustomResourceDefinition."""
    click.echo(text(), nl=False)


@main.command(name="run")
@click.option("--image", required=True, envvar=f"{_OPTION}_IMAGE", help="Default image of the nodes.")
@click.option(
    "--namespaces",
    default="",
    envvar=f"{_OPTION}_NAMESPACES",
    help="Namespaces to watch, comma-separated; default: all.",
)
@click.option("--namespace", default=None, envvar="POD_NAMESPACE", help="Namespace of the Lease; default: the pod's.")
@click.option("--identity", default=None, envvar="POD_NAME", help="Name of this operator; default: the host name.")
@click.option(
    "--port", default=8081, envvar=f"{_OPTION}_PORT", show_default=True, help="Port for /healthz, /readyz and /metrics."
)
@click.option("--cluster-domain", default="cluster.local", envvar=f"{_OPTION}_CLUSTER_DOMAIN", show_default=True)
@click.option(
    "--class",
    "operator_class",
    default="",
    envvar=f"{_OPTION}_CLASS",
    help="Manage only clusters with this spec.operatorClass; default: those without one.",
)
@click.option(
    "--updates-at-once",
    type=click.IntRange(min=1),
    default=1,
    envvar=f"{_OPTION}_UPDATES_AT_ONCE",
    show_default=True,
    help="How many clusters are updated to a new operator release at the same time.",
)
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    envvar=f"{_OPTION}_LOG_LEVEL",
    show_default=True,
)
@click.option(
    "--log-format",
    type=click.Choice(["text", "json"]),
    default="text",
    envvar=f"{_OPTION}_LOG_FORMAT",
    show_default=True,
)
def run_command(
    image: str,
    namespaces: str,
    namespace: str | None,
    identity: str | None,
    port: int,
    cluster_domain: str,
    operator_class: str,
    updates_at_once: int,
    log_level: str,
    log_format: str,
) -> None:
    """Run the operator in the foreground, until SIGTERM."""
    _set_up_logs(log_level, log_format)
    settings = Settings(
        image=image,
        instance=identity or socket.gethostname(),
        cluster_domain=cluster_domain,
        operator_class=operator_class,
        max_updates=updates_at_once,
        listen_host="[::]" if ":" in os.environ.get("KUBERNETES_SERVICE_HOST", "") else ANY_ADDRESS,
        operator_namespace=_own_namespace(namespace or "default"),
    )
    watched = [part.strip() for part in namespaces.split(",") if part.strip()]
    try:
        asyncio.run(run(settings, namespace or settings.operator_namespace, watched, port))
    except LoginError as error:
        raise click.ClickException(str(error)) from error


def _own_namespace(fallback: str) -> str:
    return _OWN_NAMESPACE.read_text().strip() if _OWN_NAMESPACE.is_file() else fallback


class _JsonFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(fields)


def _is_relevant(record: logging.LogRecord) -> bool:
    """Drop kopf's warning that it ignores signals outside the main thread. The operator handles them itself."""
    return not (record.name.startswith("kopf.") and str(record.msg).startswith("OS signals are ignored"))


def _set_up_logs(level: str, form: str) -> None:
    handler = logging.StreamHandler(sys.stderr)
    plain = logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s")
    handler.setFormatter(_JsonFormatter() if form == "json" else plain)
    handler.addFilter(_is_relevant)
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
    if level != "debug":
        logging.getLogger("kopf").setLevel(logging.WARNING)  # kopf logs every event at INFO


if __name__ == "__main__":
    main()
