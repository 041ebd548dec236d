"""The table of protocols in docs/README.md, from their declarations."""

from docs.generate.markdown import code_list, replace_block, table
from tenfold.cluster.protocols import PROTOCOLS

TITLES_AND_PAGES = {
    "sqs": ("SQS", "queues"),
    "sns": ("SNS", "topics"),
    "dynamodb": ("DynamoDB", "items"),
    "s3": ("S3", "blobs"),
    "gcs": ("Cloud Storage", "buckets"),
    "graph": ("Cypher", "graph"),
    "elasticsearch": ("Elasticsearch", "search"),
    "kafka": ("Kafka", "streams"),
    "zookeeper": ("ZooKeeper", "zookeeper"),
    "mongodb": ("MongoDB", "mongodb"),
    "sql": ("Postgres", "postgres"),
}
"""The services whose title or page does not follow from their name."""


def update(index: str) -> str:
    """Return `index` with the current table."""
    rows = []
    for protocol in PROTOCOLS.values():
        variables = code_list(protocol.variables | protocol.plain_variables)
        for service in protocol.serves:
            title, page = TITLES_AND_PAGES.get(service, (service.capitalize(), service))
            rows.append((f"[{title}](services/{page}.md)", f"`{service}`", variables, str(protocol.port)))
            variables = "the same"
    text = table(("protocol", "in `--protocols`", "variables", "standard port"), rows)
    return replace_block(index, "protocols", text)
