"""The dashboard's pages for SNS topics."""

from tenfold.client.ui.services import Service
from tenfold.client.ui.services.records import RecordPages

PAGES = RecordPages(
    service="sns",
    protocol="",
    variable="AWS_ENDPOINT_URL",
    resource="Topic",
    records="Subscriptions",
    key="Queue",
    value="Attributes",
)
SERVICES = {"sns": Service("SNS", PAGES.browse)}
