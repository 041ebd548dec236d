"""Validates the settings of an index, and shows them as Elasticsearch does."""

from __future__ import annotations

from tenfold.node.engines.search.custom_analysis.catalog import SECTIONS, get_catalog
from tenfold.node.engines.search.custom_analysis.tokenizers import GramSizes
from tenfold.node.engines.search.definitions import deep_merge
from tenfold.node.engines.search.errors import request_error
from tenfold.node.engines.search.fields import encode_analysis
from tenfold.node.engines.search.messages import Json, JsonObject
from tenfold.node.engines.search.validation import check_keys, parse_duration_s, parse_integer, parse_object, parse_text

DYNAMIC_SETTINGS = "refresh_interval number_of_replicas"
"""The settings that may change after an index is created."""
ALL_SETTINGS = f"{DYNAMIC_SETTINGS} number_of_shards max_ngram_diff analysis"
INTEGER_SETTINGS = (
    ("number_of_shards", "shards", 1),
    ("number_of_replicas", "replicas", 0),
    ("max_ngram_diff", "max_ngram_diff", 0),
)
"""For each: its name, its member in the definition of an index, and its minimum. The default of all is 1."""
ANALYSIS_BYTES_MAX = 256 * 1024
DEPTH_MAX = 10


def normalize_settings(settings: Json) -> JsonObject:
    """Return settings as nested objects without the prefix `index`, whichever way they were spelled."""
    nested = _expand_dots(parse_object("settings", settings), depth=0)
    return dict(deep_merge(parse_object("index", nested.pop("index", {})), nested))


def _expand_dots(members: JsonObject, depth: int) -> JsonObject:
    nested: JsonObject = {}
    for name, value in members.items():
        first, *rest = name.split(".")
        if depth + len(rest) > DEPTH_MAX:
            raise request_error(f"the setting [{name[:100]}] is nested deeper than {DEPTH_MAX}")
        expanded = _expand_dots(value, depth + 1 + len(rest)) if isinstance(value, dict) else value
        for part in reversed(rest):
            expanded = {part: expanded}
        nested[first] = deep_merge(nested.get(first), expanded)
    return nested


def parse_settings(settings: Json, allowed: str) -> JsonObject:
    """Return the members of an index's definition for the settings that are present. Null restores a default."""
    values = normalize_settings(settings)
    for name, value in values.items():
        if name in ALL_SETTINGS.split() and name not in allowed.split():
            raise request_error(f"the setting [{name}] cannot be changed: create a new index and use _reindex")
        if name not in ALL_SETTINGS.split():
            raise request_error(f"[settings] does not support [{_first_leaf(name, value)}]")
    members: JsonObject = {}
    for name, key, minimum in INTEGER_SETTINGS:
        if name in values:
            members[key] = 1 if values[name] is None else parse_integer(name, str(values[name]), minimum)
    if "refresh_interval" in values:
        text = "1s" if values["refresh_interval"] is None else str(values["refresh_interval"])
        members |= {"refresh_s": parse_duration_s("refresh_interval", text), "refresh_interval": text}
    if values.get("analysis"):
        members["analysis"] = check_keys("analysis", values["analysis"], SECTIONS)
    return members


def _first_leaf(name: str, value: Json) -> str:
    """Return the dotted name of the first setting inside a group."""
    while isinstance(value, dict) and value:
        key, value = next(iter(value.items()))
        name += f".{key}"
    return name


def check_analysis(definition: JsonObject) -> None:
    """Build the analyzers of a new index, which may take a while. Raises ElasticsearchError if one is invalid."""
    encoded = encode_analysis(definition)
    if len(encoded) > ANALYSIS_BYTES_MAX:
        raise request_error(f"[analysis] has {len(encoded)} bytes, at most {ANALYSIS_BYTES_MAX}")
    get_catalog(encoded)
    difference_max = definition.get("max_ngram_diff", 1)
    for section in "tokenizer", "filter":
        for name, options in definition.get("analysis", {}).get(section, {}).items():
            sizes = GramSizes.parse("ngram", options) if options["type"] == "ngram" else None
            if sizes and sizes.longest - sizes.shortest > difference_max:
                raise request_error(
                    f"[max_gram] and [min_gram] of [{name}] differ by {sizes.longest - sizes.shortest}, "
                    f"at most {difference_max}: raise the setting [max_ngram_diff]"
                )


def display_settings(value: Json) -> Json:
    """Return settings with every number and boolean as a string."""
    if isinstance(value, dict):
        return {name: display_settings(member) for name, member in value.items()}
    if isinstance(value, list):
        return [display_settings(element) for element in value]
    return None if value is None else parse_text("settings", value)
