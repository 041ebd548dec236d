"""The dashboard's pages for Cassandra's tables."""

from tenfold.client.ui.services import Service
from tenfold.client.ui.services.records import RecordPages

PAGES = RecordPages(
    service="cassandra",
    protocol="cassandra",
    variable="CASSANDRA_CONTACT_POINTS and CASSANDRA_PORT",
    resource="Table",
    records="Rows",
    key="Primary key",
    value="Row",
)
SERVICES = {"cassandra": Service("Cassandra", PAGES.browse)}
