"""Tracks whether applied objects are accepted unchanged, and whether they stay that way.

Admission webhooks and policies may mutate an object, for example to use a registry mirror. The result of the last apply
then counts as converged. Another controller may also revert each apply, which would otherwise loop forever.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Final

from kingbus_node.util.problems import Problem
from kingbus_operator.api.types import Json
from kingbus_operator.build.common import MANAGER
from kingbus_operator.planning.actions import Apply, Event
from kingbus_operator.planning.difference import APPLIED_ANNOTATION, Differences, differences
from kingbus_operator.planning.observed import ObjectKey, Observed, dig, dig_list, key_of
from kingbus_operator.planning.plan import Plan, with_precondition

_CONTESTED_APPLIES: Final = 4
_CONTESTED_WINDOW: Final = timedelta(minutes=10)
_PAUSE: Final = timedelta(minutes=1)
"""The minimum interval between applies of an object that keeps being reverted."""
_RECHECK_INTERVAL: Final = timedelta(minutes=10)
"""The interval between checks of whether admission still mutates an object."""


@dataclass(slots=True)
class ApplyHistory:
    """The apply history of one cluster. Losing it on restart costs one more apply of each mutated object."""

    mutated: dict[ObjectKey, Differences] = field(default_factory=dict)
    """The fields that the API server changed in each object."""
    _times: dict[ObjectKey, tuple[object, list[datetime]]] = field(default_factory=dict)
    """Each object's last digest, and the times at which that manifest was applied."""
    _wanted: dict[ObjectKey, Json] = field(default_factory=dict, repr=False)
    _reverted: dict[ObjectKey, Problem] = field(default_factory=dict)
    """For each object, the fields that were last reverted, and by which manager."""
    _added: set[ObjectKey] = field(default_factory=set)  # objects to which other managers have added fields

    def recorder(self, now: datetime) -> Callable[[Json, Json], Event | None]:
        """Return a callback that records an apply and its response, and returns an Event for each new mutation."""
        return lambda manifest, response: self._record(manifest, response, now)

    def _record(self, manifest: Json, response: Json, now: datetime) -> Event | None:
        key = key_of(manifest)
        digest = _digest(manifest)
        before, times = self._times.get(key, (digest, []))
        self._times[key] = (
            digest,
            [*(time for time in times if before == digest and now - time < _CONTESTED_WINDOW), now],
        )
        self._wanted[key] = manifest
        was = self.mutated.pop(key, None)
        found = _real_differences(manifest, response)
        self._added.discard(key)
        if not found:
            return None
        self.mutated[key] = found
        if any(_has_other_manager(path, response) for path in found):
            self._added.add(key)  # an apply cannot remove it: report it and continue
            return None
        if was is not None and was.keys() == found.keys():
            return None
        text = (
            f"{key[0]} {key[1]}: an admission webhook or policy changes {', '.join(found)[:500]}; the operator "
            "accepts this"
        )
        return Event("Normal", "ChangedOnAdmission", text)

    def due_rechecks(self, observed: Observed, now: datetime) -> Iterator[Apply]:
        """Yield the applies that are due, to check whether admission still mutates those objects."""
        for key in self.mutated:
            live = observed.objects.get(key)
            (_, times) = self._times[key]
            if live is not None and now - times[-1] >= _RECHECK_INTERVAL:
                yield Apply(with_precondition(self._wanted[key], live))

    def without_contested(self, plan: Plan, observed: Observed, now: datetime) -> Plan:
        """Return the plan with objects that keep being reverted reported as problems, and applied only once a minute.
        While the StatefulSet is held back, so is its ConfigMap.
        """
        kept = []
        for action in plan.actions:
            if isinstance(action, Apply) and (key := key_of(action.manifest)) in self._times:
                self._reverted[key] = _revert_problem(key, action.manifest, observed.objects.get(key))
                if self._is_contested(key, now) and now - self._times[key][1][-1] < _PAUSE:
                    continue
            kept.append(action)
        kinds = [{item.kind for item in actions if isinstance(item, Apply)} for actions in (plan.actions, kept)]
        if "StatefulSet" in kinds[0] - kinds[1]:
            kept = [item for item in kept if not (isinstance(item, Apply) and item.kind == "ConfigMap")]
        problems = [problem for key, problem in self._reverted.items() if self._is_contested(key, now)]
        problems += [
            found for key in self._added if (found := self._added_fields_problem(key, observed.objects.get(key)))
        ]
        return replace(plan, actions=tuple(kept), problems=(*plan.problems, *problems))

    def _added_fields_problem(self, key: ObjectKey, live: Json | None) -> Problem | None:
        found = [path for path in _real_differences(self._wanted[key], live or {}) if path in self.mutated[key]]
        if live is None or not found:
            return None  # the addition has been removed
        manager = _last_manager(live, exclude=MANAGER)
        summary = (
            f"{key[0]} {key[1]} has fields that are not in the spec ({', '.join(found)[:500]}), added by {manager}"
        )
        return Problem("Contested", summary, advice="remove them there, or set them in spec.podTemplate")

    def _is_contested(self, key: ObjectKey, now: datetime) -> bool:
        """Return whether the same manifest was applied so often recently that something must be reverting it."""
        _, times = self._times.get(key, (None, []))
        return len([time for time in times if now - time < _CONTESTED_WINDOW]) >= _CONTESTED_APPLIES


def _digest(manifest: Json) -> object:
    return dig(manifest, "metadata", "annotations", APPLIED_ANNOTATION)


def _real_differences(manifest: Json, response: Json) -> Differences:
    """Return where a live object differs from its manifest, ignoring resourceVersion, which is only a precondition."""
    found = differences(manifest, response)
    return {path: value for path, value in found.items() if path != "metadata.resourceVersion"}


def _has_other_manager(path: str, live: Json) -> bool:
    for entry in dig_list(live, "metadata", "managedFields"):
        is_own = dig(entry, "manager") == MANAGER and dig(entry, "operation") == "Apply"
        if not is_own and not dig(entry, "subresource"):
            found = [dig(entry, "fieldsV1")]
            for name in re.findall(r"[^.\[\]]+", path):
                below = [item for item in found if isinstance(item, Mapping)]
                if name.isdecimal():  # managedFields identifies list items by key
                    found = [part for item in below for key, part in item.items() if key.startswith("k:")]
                else:
                    found = [item[f"f:{name}"] for item in below if f"f:{name}" in item]
            if found:
                return True
    return False


def _revert_problem(key: ObjectKey, manifest: Json, live: Json | None) -> Problem:
    what = ", ".join(path for path in _real_differences(manifest, live or {}) if not path.endswith(APPLIED_ANNOTATION))
    summary = (
        f"{key[0]} {key[1]} is reverted after every update ({what[:500] or 'deleted'}), last by {_last_manager(live)}"
    )
    return Problem("Contested", summary, advice="make sure that only one controller manages it")


def _last_manager(live: Json | None, exclude: str = "") -> str:
    written = [item for item in dig_list(live, "metadata", "managedFields") if dig(item, "subresource") != "status"]
    entries = [item for item in written if dig(item, "manager") != exclude]
    last = max(entries, key=lambda entry: str(entry.get("time")), default=None)
    name = str(dig(last, "manager") or "an unknown manager")
    return "another Kingbus operator (docs/reference/kubernetes.md#several-operators)" if name == MANAGER else name
