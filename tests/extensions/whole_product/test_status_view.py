"""How `status` lists the endpoints of the extensions."""

from tenfold.client.cli.cluster import status_view as view
from tenfold.cluster.protocols import ProtocolSettings


def test_endpoints_are_listed_by_their_protocol_names():
    settings = ProtocolSettings(["s3", "elasticsearch", "sql"])
    lines = view.endpoints_text(settings, {"aws": "h:1"}, {"elastic": "no tantivy", "postgres": "no Postgres"})
    assert lines[1:4] == [
        "  h:1  s3",
        "  elasticsearch is unavailable: no tantivy",
        "  sql is unavailable: no Postgres",
    ]
    assert view.endpoints_text(None, {"kafka": "h:2"}, {})[1] == "  h:2  kafka"


def test_folded_endpoints_take_one_line_that_names_the_unavailable_ones():
    (line,) = view.folded_endpoints_text(None, {"aws": "h:1", "kafka": "h:2"}, {"postgres": "no Postgres"})
    assert line.startswith("endpoints: 2 open") and "unavailable: sql;" in line
