"""Archives in a local directory."""

from collections.abc import Iterator
from pathlib import Path

from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.catalog import ArchiveCatalog, Part
from kingbus_node.archive.format import Keys, ObjectMetadata
from kingbus_node.archive.uploader import CommitTimes, Uploader
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.store.watermark import Watermark

KEY = bytes(range(32))


def catalog_in(directory: Path, *parts: Part, keys: Keys | None = None) -> ArchiveCatalog:
    directory.mkdir(exist_ok=True)
    bucket = Bucket(ArchiveSettings(url=f"file://{directory}"))
    return ArchiveCatalog(bucket, keys or Keys([KEY]), parts or [Part("a", 1)])


def uploader_of(directory: Path, catalog: ArchiveCatalog) -> Uploader:
    watermark = Watermark.open(directory)
    return Uploader(directory, watermark, catalog, CommitTimes(watermark), 0)


def upload_all(directory: Path, catalog: ArchiveCatalog) -> int:
    """Archive a whole log and return its last entry."""
    uploader = uploader_of(directory, catalog)
    while uploader.step():
        pass
    assert uploader.stored is not None
    return uploader.stored


def objects_in(catalog: ArchiveCatalog, index: int = 1) -> Iterator[ObjectMetadata]:
    """Yield the objects in order, from the one that holds entry `index` up to the first gap."""
    while (obj := catalog.lookup(index)) is not None:
        yield obj
        index = obj.last + 1
