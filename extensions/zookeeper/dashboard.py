"""The dashboard's pages for znodes."""

from tenfold.client.ui.services import Service
from tenfold.client.ui.services.records import RecordPages

PAGES = RecordPages(
    service="zookeeper",
    protocol="zookeeper",
    variable="ZOOKEEPER_HOSTS",
    resource="Parent",
    records="Znodes",
    key="Name",
    value="Data",
    notice="A # stands for a sequence number.",
)
SERVICES = {"zookeeper": Service("ZooKeeper", PAGES.browse)}
