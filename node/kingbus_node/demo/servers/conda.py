"""Unpacks conda-forge packages, which need only the system's C library, using py-rattler (the `demo` extra)."""

import asyncio
import importlib.util
import shutil
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from kingbus_node.demo.servers.packages import PackageError, Progress

CHANNEL = "conda-forge"
_AS_OF = datetime(2024, 9, 1, tzinfo=UTC)
"""Newer packages are ignored, so that dependencies resolve the same way every time."""


def can_unpack() -> bool:
    """Return whether py-rattler is installed."""
    return importlib.util.find_spec("rattler") is not None


def unpack(
    packages: Sequence[str], root: Path, progress: Progress, as_of: datetime = _AS_OF, used_at: Path | None = None
) -> None:
    """Unpack `packages`, such as `mysql-server ==8.0.33`, and their dependencies into `root`. Raises PackageError.

    Packages newer than `as_of` are ignored. `used_at` is the path under which the programs will see `root`, if that
    differs, as it does in an image. Temporary files go to `<root>.conda`, which is removed afterwards.
    """
    try:
        import rattler
        from rattler.exceptions import GatewayError, InstallerError, SolverError
    except ImportError as error:
        raise PackageError(f"py-rattler is needed to unpack {CHANNEL} packages: install the `demo` extra") from error

    work = root.with_name(root.name + ".conda")
    client = rattler.Client([rattler.networking.RetryMiddleware()])

    async def get() -> None:
        progress(f"reading the package list of {CHANNEL}")
        records = await rattler.solve(
            [CHANNEL], packages, gateway=rattler.Gateway(work / "lists", client=client), exclude_newer=as_of,
            virtual_packages=rattler.VirtualPackage.detect(),
        )  # fmt: skip
        progress(f"downloading and unpacking {len(records)} packages from {CHANNEL}")
        await rattler.install(
            records,
            root,
            cache_dir=work / "packages",
            client=client,
            show_progress=False,
            alternative_target_prefix=used_at,
        )

    try:
        asyncio.run(get())
    except (GatewayError, InstallerError, SolverError) as error:
        raise PackageError(f"could not get {', '.join(packages)} from {CHANNEL}: {error}") from error
    finally:
        shutil.rmtree(work, ignore_errors=True)
