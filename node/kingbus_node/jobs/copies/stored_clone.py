"""The parts of a clone backup. Each has only whole packets, so a donor can end with an error after any of them.

The first has a packet of JSON, and then the answer to INIT. The others have the answer to EXECUTE. Both answers are
stored without their COMPLETE.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.archive.backups import Backup, BackupStore
from kingbus_node.archive.format import ObjectError
from kingbus_node.jobs.copies.donor_profile import DonorProfile
from kingbus_node.util.typed_json import decode, encode
from kingbus_node.wire.clone import packet, parse_offer
from kingbus_node.wire.errors import MalformedError
from kingbus_node.wire.response import split_payloads

_FORMAT: Final = 1


@dataclass(frozen=True, slots=True)
class DonorFacts:
    """The server of which a clone was recorded."""

    profile: DonorProfile
    collations: frozenset[str]
    encrypted: bool  # so a recipient needs a keyring
    offer: Sequence[bytes] = field(repr=False)  # the payloads of its answer to INIT


def first_part(offer: Iterable[bytes], profile: DonorProfile, *, encrypted: bool) -> bytes:
    """Return the first part of a clone backup. `offer` are the payloads of the donor's answer to INIT."""
    about = {"kingbus_clone": _FORMAT, "profile": encode(profile), "encrypted": encrypted}
    return b"".join(map(packet, (json.dumps(about).encode(), *offer)))


def read_donor(store: BackupStore, backup: Backup) -> DonorFacts:
    """Read the first part of a clone, which is small. Raises StoreError and OSError."""
    try:
        text, *payloads = split_payloads(store.read_first(backup))
        about = json.loads(text)
        if about["kingbus_clone"] != _FORMAT:
            raise ObjectError(
                f"backup {backup.id} has the format of a later release of Kingbus. Upgrade Kingbus to restore it"
            )
        profile = decode(DonorProfile, about["profile"])
        return DonorFacts(profile, parse_offer(payloads).collations, about["encrypted"], payloads)
    except (MalformedError, ValueError, KeyError, TypeError) as error:
        raise ObjectError(f"backup {backup.id} is not a clone that this release can read: {error}") from error
