"""Unpack Debian packages into a directory, without installing them or changing the system's apt and dpkg state.

A server from another Debian release needs that release's C library, so all dependencies are unpacked too, and programs
run through their own dynamic loader. The mirror, keyring, proxies and certificates come from the system's apt
configuration. Only the package lists, the cache and the dpkg status are private.

sources.list(5) describes the two formats parsed here (one-line and deb822), apt.conf(5) the options.
"""

import atexit
import functools
import os
import re
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

Progress = Callable[[str], None]

MIRROR_VARIABLE = "KINGBUS_DEBIAN_MIRROR"

_KEYRINGS = ("/usr/share/keyrings/debian-archive-keyring.gpg", "/usr/share/keyrings/debian-archive-keyring.pgp")
_CODENAMES = "buster|bullseye|bookworm|trixie|forky|duke|sid|stable|oldstable|testing|unstable"
_DEBIAN_SUITE = re.compile(rf"({_CODENAMES})(-updates)?$")

# Dependencies that only maintainer scripts and documentation tools need.
_UNUSED = re.compile(
    r"perl|libperl|libgdbm|libdb5|libsasl2-modules-db|openssl-provider|libc-gconv|gcc-\d|libtirpc-common|debconf|dpkg|tar$"
)
_EXCLUDED_FILES = ("./usr/share/doc", "./usr/share/man", "./usr/share/locale", "*/group_replication.so")

_APT_LOCK = threading.Lock()
"""Lets one thread at a time use the package lists, which all calls of `unpack` share."""


class PackageError(Exception):
    """A failure to download or unpack packages."""


@dataclass(frozen=True, slots=True)
class AptSource:
    """One repository of the system's apt configuration.

    `signed_by`: paths, key fingerprints, or (deb822 only) an armoured key block; empty to use apt's trusted keys.
    """

    uri: str
    suites: tuple[str, ...]
    components: tuple[str, ...]
    signed_by: str = ""
    trusted: bool = False


def parse_sources(name: str, text: str) -> list[AptSource]:
    """Return the enabled binary repositories in a file. The suffix of `name` (.sources or .list) gives the format."""
    return list(_parse_deb822(text) if name.endswith(".sources") else _parse_one_line(text))


def _parse_one_line(text: str) -> Iterable[AptSource]:
    for line in text.splitlines():
        match = re.match(
            r"deb\s+(?:\[(?P<options>[^]]*)\]\s*)?(?P<uri>\S+)\s+(?P<suite>\S+)\s*(?P<rest>[^#]*)", line.strip()
        )
        if match is None:
            continue
        options = dict(option.split("=", 1) for option in (match["options"] or "").split() if "=" in option)
        yield AptSource(
            uri=match["uri"],
            suites=(match["suite"],),
            components=tuple(match["rest"].split()),
            signed_by=options.get("signed-by", "").replace(",", " "),
            trusted=options.get("trusted") == "yes",
        )


def _parse_deb822(text: str) -> Iterable[AptSource]:
    for stanza in re.split(r"\n\s*\n", text):
        fields: dict[str, str] = {}
        field = ""
        for line in stanza.splitlines():
            if line.startswith("#"):
                continue
            if line[:1] in (" ", "\t"):
                if field:
                    fields[field] += "\n" + line.strip()
                continue
            field, colon, value = line.partition(":")
            field = field.strip().lower() if colon else ""
            if field:
                fields[field] = value.strip()
        if "deb" not in fields.get("types", "").split() or fields.get("enabled", "yes").lower() in ("no", "false"):
            continue
        for uri in fields.get("uris", "").split():
            yield AptSource(
                uri=uri,
                suites=tuple(fields.get("suites", "").split()),
                components=tuple(fields.get("components", "").split()),
                signed_by=fields.get("signed-by", ""),
                trusted=fields.get("trusted", "").lower() == "yes",
            )


def debian_mirrors(sources: Iterable[AptSource]) -> list[AptSource]:
    """Return the repositories that look like Debian mirrors, most likely first, one per URI.

    Third parties use Debian's suite names and `main` too, so this is only a ranking: first by Debian's keyring, then by
    a URI that ends in /debian. Security archives are skipped, because they lack most packages.
    """
    ranked: dict[str, tuple[tuple[bool, bool], AptSource]] = {}
    for source in sources:
        uri = source.uri.rstrip("/")
        has_debian_suite = any(map(_DEBIAN_SUITE.match, source.suites))
        if uri.startswith("cdrom:") or "main" not in source.components or not has_debian_suite:
            continue
        rank = ("debian-archive" not in source.signed_by, not uri.endswith("/debian"))  # the best sorts first
        if uri not in ranked or rank < ranked[uri][0]:
            ranked[uri] = (rank, source)
    return [source for _, source in sorted(ranked.values(), key=lambda item: item[0])]


def system_mirrors(root: Path = Path("/etc/apt"), environ: Mapping[str, str] = os.environ) -> list[AptSource]:
    """Return the Debian mirrors to try: KINGBUS_DEBIAN_MIRROR if set, otherwise those in the apt configuration."""
    if chosen := environ.get(MIRROR_VARIABLE):
        return [AptSource(uri=chosen, suites=(), components=("main",))]
    parts = root / "sources.list.d"
    files = [root / "sources.list", *sorted(parts.glob("*.list")), *sorted(parts.glob("*.sources"))]
    parsed = (parse_sources(file.name, file.read_text(errors="replace")) for file in files if file.is_file())
    return debian_mirrors(source for sources in parsed for source in sources)


def unpack(suite: str, packages: Sequence[str], bare: Sequence[str], root: Path, progress: Progress) -> None:
    """Unpack `packages` with their dependencies, and `bare` without, from a Debian suite into the directory `root`.

    Downloads go to `<root>.apt`, which is removed afterwards. A process reads each suite's package list only once.
    Raises PackageError if apt is missing, no mirror is configured, or no mirror has the packages.
    """
    for tool in ("apt-get", "dpkg-deb", "tar"):
        if shutil.which(tool) is None:
            raise PackageError(f"{tool} is needed to unpack Debian packages, but is not installed")
    mirrors = system_mirrors()
    if not mirrors:
        raise PackageError(
            "no Debian mirror in the apt configuration: expected an enabled entry of a Debian suite and component "
            "main in /etc/apt/sources.list or /etc/apt/sources.list.d, or the mirror's address in " + MIRROR_VARIABLE
        )
    failures = []
    for mirror in mirrors:
        work = root.with_name(root.name + ".apt")
        shutil.rmtree(work, ignore_errors=True)
        shutil.rmtree(root, ignore_errors=True)
        try:
            with _APT_LOCK:
                progress(f"reading the package list of {suite}")
                apt = _updated_apt(mirror, suite)
                names = [*apt.closure(packages), *bare]
                progress(f"downloading {len(names)} packages from {suite}")
                files = apt.download(names, work)
            progress(f"unpacking {len(files)} packages")
            _extract(files, root)
        except _CommandFailed as failure:
            failures.append(f"{mirror.uri}: {failure}")
        else:
            return
        finally:
            shutil.rmtree(work, ignore_errors=True)
    raise PackageError(
        f"could not get {', '.join(packages)} (Debian {suite}) from any configured mirror\n" + "\n".join(failures)
    )


class _CommandFailed(Exception):
    """A failed command, with its exit code and the end of its output."""


def _run(command: Sequence[str], cwd: Path | None = None) -> str:
    done = subprocess.run(
        command, cwd=cwd, text=True, errors="replace", stdin=subprocess.DEVNULL, capture_output=True, check=False,
        env={**os.environ, "LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"},
    )  # fmt: skip
    if done.returncode != 0:
        output = (done.stderr.strip() or done.stdout.strip())[-2000:]
        raise _CommandFailed(f"{command[0]} exited with {done.returncode}: {output}")
    return done.stdout


class _PrivateApt:
    """apt-get with private lists, cache, status and sources."""

    def __init__(self, work: Path, mirror: AptSource, suite: str) -> None:
        self._work = work
        for directory in ("lists/partial", "cache/archives/partial", "parts"):
            (work / directory).mkdir(parents=True)
        (work / "status").touch()
        (work / "sources.list").write_text(f"deb {self._options(mirror)}{mirror.uri} {suite} main\n")
        settings = {
            "Dir::State": work,
            "Dir::State::Lists": work / "lists",
            "Dir::State::status": work / "status",
            "Dir::Cache": work / "cache",
            # Container images turn this cache off, and then every command parses the package list again.
            "Dir::Cache::pkgcache": "pkgcache.bin",
            "Dir::Cache::srcpkgcache": "",
            "Dir::Etc::sourcelist": work / "sources.list",
            "Dir::Etc::sourceparts": work / "parts",
            "Dir::Etc::preferences": work / "parts" / "none",
            "Dir::Etc::preferencesparts": work / "parts",
            "APT::Install-Recommends": "0",
            "APT::Sandbox::User": "",
            "Acquire::Languages": "none",
            "Acquire::Retries": "3",
            "Acquire::IndexTargets::deb::Contents-deb::DefaultEnabled": "false",
            "APT::Update::Error-Mode": "any",
            "Debug::NoLocking": "1",
        }
        self._command = ["apt-get", "-q"]
        for key, value in settings.items():
            self._command += ["-o", f"{key}={value}"]

    def _options(self, mirror: AptSource) -> str:
        signed_by = mirror.signed_by
        if "BEGIN PGP" in signed_by:
            # deb822 keeps empty lines of a key block as a lone dot.
            key = self._work / "mirror.asc"
            key.write_text("\n".join("" if line == "." else line for line in signed_by.splitlines()).strip() + "\n")
            signed_by = str(key)
        if not signed_by:
            signed_by = next((path for path in _KEYRINGS if Path(path).is_file()), "")
        options = [f"signed-by={','.join(signed_by.split())}"] if signed_by else []
        options += ["trusted=yes"] if mirror.trusted else []
        return f"[{' '.join(options)}] " if options else ""

    def run(self, *arguments: str, cwd: Path | None = None) -> str:
        return _run([*self._command, *arguments], cwd)

    def closure(self, packages: Sequence[str]) -> list[str]:
        """Return all packages that an empty system needs for `packages`, except those in `_UNUSED`."""
        output = self.run("--simulate", "install", *packages)
        names = [line.split()[1] for line in output.splitlines() if line.startswith("Inst ")]
        return [name for name in names if not _UNUSED.match(name)]

    def download(self, names: Sequence[str], directory: Path) -> list[Path]:
        directory.mkdir(parents=True)
        self.run("download", *names, cwd=directory)
        return sorted(directory.glob("*.deb"))


@functools.cache
def _updated_apt(mirror: AptSource, suite: str) -> _PrivateApt:
    """Return an apt that has the package list of `suite`, in a directory that is removed when this process exits."""
    work = Path(tempfile.mkdtemp(prefix="kingbus-apt-"))
    atexit.register(shutil.rmtree, work, ignore_errors=True)
    apt = _PrivateApt(work, mirror, suite)
    apt.run("update")
    return apt


def _extract(files: Sequence[Path], root: Path) -> None:
    """Extract the package files into the new directory `root`."""
    root.mkdir(parents=True)
    # --keep-directory-symlink: merged-/usr packages ship /lib as a link, older ones as a directory.
    command = ["tar", "-x", "-C", str(root), "--keep-directory-symlink", "--no-same-owner"]
    command += [f"--exclude={pattern}" for pattern in _EXCLUDED_FILES]
    pool = ThreadPoolExecutor(len(os.sched_getaffinity(0)))
    try:
        # Only the decompression is parallel, because the order of the packages decides whether /lib is a link.
        for archive in pool.map(_decompress, files):
            _run([*command, "--force-local", "-f", str(archive)])
            archive.unlink()
    finally:
        pool.shutdown(cancel_futures=True)


def _decompress(package: Path) -> Path:
    """Write a package's files to a tar archive beside it, and return that."""
    archive = package.with_suffix(".tar")
    with archive.open("wb") as output:
        done = subprocess.run(
            ["dpkg-deb", "--fsys-tarfile", package], stdout=output, stderr=subprocess.PIPE, text=True, errors="replace",
            check=False,
        )  # fmt: skip
    if done.returncode != 0:
        raise _CommandFailed(f"cannot unpack {package.name}: {done.stderr.strip()[-1000:]}")
    return archive
