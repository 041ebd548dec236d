"""The dashboard's page for the items of Memcached."""

from tenfold.client.ui.services import Service
from tenfold.client.ui.services.records import RecordPages

PAGES = RecordPages(
    service="memcached", protocol="memcached", variable="MEMCACHED_SERVERS", resource="", records="Items"
)
SERVICES = {"memcached": Service("Memcached", PAGES.browse)}
