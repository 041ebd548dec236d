"""The dashboard's pages for MongoDB's collections."""

from tenfold.client.ui.services import Service
from tenfold.client.ui.services.records import RecordPages

PAGES = RecordPages(
    service="mongodb",
    protocol="mongodb",
    variable="MONGODB_URI",
    resource="Collection",
    records="Documents",
    key="_id",
    value="Document",
    notice="An _id that is an ObjectId is not shown.",
)
SERVICES = {"mongodb": Service("MongoDB", PAGES.browse)}
