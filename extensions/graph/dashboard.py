"""The dashboard's pages for graphs."""

from tenfold.client.ui.services import Service
from tenfold.client.ui.services.records import RecordPages

PAGES = RecordPages(
    service="neo4j",
    protocol="",
    variable="NEO4J_URI",
    resource="Database",
    records="Nodes and relationships",
    key="",
    value="Node or relationship",
)
SERVICES = {"graphs": Service("Graphs", PAGES.browse)}
