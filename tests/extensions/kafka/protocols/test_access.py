"""Access control finds the names in every version of every Kafka request."""

from dataclasses import fields
from unittest.mock import Mock

from kio.index import load_request_schema

from tenfold.extensions.kafka.protocols.kafka.access import OPEN_APIS
from tenfold.extensions.kafka.protocols.kafka.endpoint import build_apis
from tenfold.extensions.kafka.protocols.kafka.faults import LISTING_FIELDS, NAMING_FIELDS

NAMING_ENTITIES = ("TopicName", "GroupId", "TransactionalId")
HARMLESS_FIELDS = {"subscribed_topic_names"}
"""Subscribing gives no access, because fetching is checked."""


def test_every_field_that_the_schemas_mark_as_a_name_is_checked():
    unchecked = set()
    for key, api in build_apis(Mock(), Mock()).items():
        for version in range(api.oldest, api.newest + 1):
            for field in fields(load_request_schema(key, version)):
                is_name = any(entity in str(field.type) for entity in NAMING_ENTITIES) or field.name.endswith("topics")
                if is_name and key not in OPEN_APIS and field.name not in (*NAMING_FIELDS, *LISTING_FIELDS):
                    unchecked.add(field.name)
    assert unchecked <= HARMLESS_FIELDS
