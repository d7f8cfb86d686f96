"""The dashboard fits the models of Grafana's Foundation SDK, which are generated from Grafana's own schemas.

The SDK does not validate: it drops unknown keys, and keeps any value. So the tests look for keys that were dropped, and
compare the values with the models' annotations.
"""

import json
import typing
import warnings
from enum import Enum

import pytest
from support.paths import ROOT

with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # it prefers a format of newer Grafanas
    from grafana_foundation_sdk.cog.encoder import JSONEncoder
    from grafana_foundation_sdk.cog.plugins import register_default_plugins
    from grafana_foundation_sdk.models.dashboard import Dashboard

TEXT = (ROOT / "deploy/monitoring/dashboard.json").read_text()


def dropped_keys(written, kept):
    if isinstance(written, list):
        for pair in zip(written, kept, strict=True):
            yield from dropped_keys(*pair)
    elif isinstance(written, dict):
        for key, value in written.items():
            yield from dropped_keys(value, kept[key]) if key in kept else [key]


def fits(value, annotation) -> bool:
    origin = typing.get_origin(annotation)
    if origin is typing.Union:
        return any(fits(value, one) for one in typing.get_args(annotation))
    if origin is typing.Literal:
        return value in typing.get_args(annotation)
    if origin is None and issubclass(annotation, Enum):
        return value in list(annotation)
    return isinstance(value, (int, float) if annotation is float else origin or annotation)


def wrong_values(model):
    if isinstance(model, list | dict):
        for item in model.values() if isinstance(model, dict) else model:
            yield from wrong_values(item)
    elif hasattr(model, "to_json"):
        for name, annotation in typing.get_type_hints(type(model)).items():
            value = getattr(model, name)
            yield from wrong_values(value) if fits(value, annotation) else [f"{name}={value}"]


def mismatches(text: str) -> set[str]:
    register_default_plugins()
    model = Dashboard.from_json(json.loads(text))
    kept = json.loads(JSONEncoder().encode(model))
    return {*dropped_keys(json.loads(text), kept), *wrong_values(model)}


def test_dashboard_fits_grafanas_models():
    assert mismatches(TEXT) == set()


@pytest.mark.parametrize(
    ("right", "wrong", "reported"),
    [('"textMode": "name"', '"textMode": "title"', "text_mode=title"), ('"legendFormat"', '"caption"', "caption")],
)
def test_mistake_in_a_panel_is_found(right, wrong, reported):
    assert reported in mismatches(TEXT.replace(right, wrong, 1))


def test_no_panel_that_shows_a_name_relies_on_no_value():
    """Grafana shows `noValue` in the place of the value, which such a panel hides."""
    named = [one for one in json.loads(TEXT)["panels"] if one.get("options", {}).get("textMode") == "name"]
    assert named
    assert [one["title"] for one in named if "noValue" in one["fieldConfig"]["defaults"]] == []
