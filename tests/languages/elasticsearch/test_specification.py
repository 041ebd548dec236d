"""No option is refused at the default that Elasticsearch's API specification gives it.

Elastic's request converter contains the specification as JSON.
"""

import json

from tests.extensions.elasticsearch.protocols.option_places import PLACES, prepared_world, send
from tests.languages.programs import built

LEFT_OUT = {
    ("cat.nodes URL", "h"): "it names columns about the JVM and the host",
    ("indices.get URL", "features"): "the specification writes it as a Python list",
    ("Highlight", "boundary_chars"): "the specification escapes it twice",
    ("HighlightField", "boundary_chars"): "the specification escapes it twice",
    ("UpdateAction", "_source"): "the specification says true, but a server returns no source unless it is asked to",
}


def options_by_place():
    """Return the specification's options of each URL, body and type, including the inherited ones."""
    path = built("elasticsearch", "node") / "node_modules/@elastic/request-converter/dist/schema.json"
    specification = json.loads(path.read_text())
    types = {(entry["name"]["namespace"], entry["name"]["name"]): entry for entry in specification["types"]}

    def find(name):
        return types.get((name["namespace"], name["name"]), {})

    def properties(entry):
        inherited = properties(find(entry["inherits"]["type"])) if "inherits" in entry else []
        return [*entry.get("properties", ()), *inherited]

    core = "_types", "_global", "indices"
    options = {name: properties(entry) for (namespace, name), entry in types.items() if namespace.startswith(core)}
    for endpoint in specification["endpoints"]:
        request = find(endpoint["request"]) if endpoint.get("request") else {}
        options[f"{endpoint['name']} URL"] = request.get("query", ())
        options[f"{endpoint['name']} body"] = request.get("body", {}).get("properties", ())
    return options


async def test_each_option_is_accepted_at_its_default(tmp_path):
    world = await prepared_world(tmp_path)
    options = options_by_place()
    defaults = [
        (title, option["name"], option["serverDefault"])
        for title in PLACES
        for option in options.get(title, ())
        if "serverDefault" in option and (title, option["name"]) not in LEFT_OUT
    ]
    assert len(defaults) > 400
    refused = []
    for title, name, default in defaults:
        value = default.strip("'") if isinstance(default, str) else default  # Some have quotes of their own.
        status, response = await send(world, PLACES[title], {name: value})
        if status != (await send(world, PLACES[title], {}))[0] or f"[{name}]" in response:
            refused.append(f"{title}: {name}={value}: {response[-200:]}")
    assert not refused, "\n".join(refused)
