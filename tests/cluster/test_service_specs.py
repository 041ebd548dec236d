"""The declarations of the services agree with their code."""

import re

from tenfold.cluster import extensions
from tenfold.cluster.service_specs import announced_features
from tenfold.node.engines.features import FEATURES


def test_a_node_announces_every_feature_flag_that_an_extension_checks():
    """A flag that is missing from the manifest would make every node look too old."""
    sources = [*extensions.extension_paths("engine/**/*.py"), *extensions.extension_paths("protocols/**/*.py")]
    flags = {flag for path in sources for flag in re.findall(r'^FEATURE_\w+ = "(.*)"', path.read_text(), re.MULTILINE)}
    assert flags <= set(announced_features(FEATURES))
