"""cassandra-driver with its default settings, and its object mapper: a chat with messages, counters and user names."""

import os
import ssl
import uuid
from datetime import datetime

from cassandra import ConsistencyLevel
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import Cluster
from cassandra.cqlengine import columns, connection, management
from cassandra.cqlengine.models import Model
from cassandra.query import BatchStatement, SimpleStatement, dict_factory

MESSAGE_COUNT = 25


class Profile(Model):
    __keyspace__ = "chat"
    id = columns.UUID(primary_key=True, default=uuid.uuid4)
    city = columns.Text(index=True)
    joined = columns.DateTime()
    interests = columns.Set(columns.Text)


def connect():
    login = os.environ["CASSANDRA_USERNAME"], os.environ["CASSANDRA_PASSWORD"]
    options = {"auth_provider": PlainTextAuthProvider(*login)}
    if "SSL_CERTFILE" in os.environ:
        options["ssl_context"] = ssl.create_default_context(cafile=os.environ["SSL_CERTFILE"])
        options["ssl_options"] = {"server_hostname": os.environ["CASSANDRA_CONTACT_POINTS"]}  # and not its address
    return Cluster(os.environ["CASSANDRA_CONTACT_POINTS"].split(","), port=int(os.environ["CASSANDRA_PORT"]), **options)


def quorum(text, **options):
    return SimpleStatement(text, consistency_level=ConsistencyLevel.QUORUM, **options)


def post_messages(session, room):
    insert = session.prepare("INSERT INTO messages (room, number, body, tags) VALUES (?, ?, ?, ?) USING TTL 3600")
    batch = BatchStatement()
    for number in range(MESSAGE_COUNT):
        batch.add(insert, (room, number, f"message {number}", {"new"}))
    batch.add("INSERT INTO messages (room, number, body) VALUES (%s, 0, 'elsewhere')", [f"{room} annex"])
    session.execute(batch)
    session.execute("UPDATE visits SET total = total + 1 WHERE site = 'home'")
    assert session.execute("INSERT INTO names (name, room) VALUES (%s, %s) IF NOT EXISTS", (room, room)).was_applied


def check_messages(session, room):
    pages = session.execute(
        quorum("SELECT number, tags, ttl(body) FROM messages WHERE room = %s", fetch_size=10), [room]
    )
    assert len(pages.current_rows) == 10
    rows = list(pages)
    assert [row.number for row in rows] == list(reversed(range(MESSAGE_COUNT)))
    assert all(row.tags == {"new"} and 0 < row.ttl_body <= 3600 for row in rows)
    taken = session.execute("INSERT INTO names (name, room) VALUES (%s, 'other') IF NOT EXISTS", [room])
    assert not taken.was_applied and taken.one().room == room


def use_mapper(session, city):
    os.environ["CQLENG_ALLOW_SCHEMA_MANAGEMENT"] = "1"
    session.row_factory = dict_factory
    connection.register_connection("default", session=session, default=True)
    management.sync_table(Profile)
    profile = Profile.create(city=city, joined=datetime(2024, 5, 17, 12, 30), interests={"raft"})
    profile.interests.add("paxos")
    profile.save()
    (stored,) = Profile.objects(city=city).consistency(ConsistencyLevel.QUORUM)
    assert (stored.id, stored.joined, stored.interests) == (profile.id, profile.joined, {"raft", "paxos"})


def before():
    with connect() as cluster:
        session = cluster.connect()
        session.execute("CREATE KEYSPACE chat WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}")
        session.set_keyspace("chat")
        session.execute(
            "CREATE TABLE messages (room text, number int, body text, tags set<text>, PRIMARY KEY (room, number)) "
            "WITH CLUSTERING ORDER BY (number DESC)"
        )
        session.execute("CREATE TABLE visits (site text PRIMARY KEY, total counter)")
        session.execute("CREATE TABLE names (name text PRIMARY KEY, room text)")
        post_messages(session, "before")
        check_messages(session, "before")
        use_mapper(session, "Lisbon")


def after():
    with connect() as cluster:
        session = cluster.connect("chat")
        check_messages(session, "before")
        cluster.refresh_schema_metadata()
        assert [column.name for column in cluster.metadata.keyspaces["chat"].tables["messages"].primary_key] == [
            "room",
            "number",
        ]
        post_messages(session, "after")
        check_messages(session, "after")
        assert session.execute(quorum("SELECT total FROM visits WHERE site = 'home'")).one().total == 2
        use_mapper(session, "Oslo")
