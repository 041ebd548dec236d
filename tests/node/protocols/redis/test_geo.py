"""The GEO commands reply like those of a real redis-server, and a search misses no position."""

import asyncio
from random import Random

import pytest

from tenfold.client.cache import CACHE_DATABASE
from tenfold.node.engines.cache.commands import geohash
from tenfold.node.engines.cache.commands.geohash import Box, Circle, Position
from tests.node.protocols.redis.paired_servers import connected
from tests.node.protocols.redis.redis_world import DurableWorld

CENTRES = [(13.4, 52.5), (-70.6, -33.4), (179.9, 10.0), (0.0, 0.0), (20.0, 75.0)]
MEMBERS_PER_CENTRE = 30
EDGE_CASES = """
GEOADD g NX 1 1 m0; GEOADD g XX CH 13.41 52.51 m0 1 1 new; GEOADD g NX XX 1 1 a; GEOADD g 1 1 a 2; GEOADD g CH CH CH
GEOADD g 181 0 a; GEOADD g 1 1 a 0 86 b; GEOADD g x 0 a; GEOADD g inf 0 a; GEOADD g 1 1; GEOADD text 1 1 a
GEOADD none XX 1 1 a; EXISTS none; GEOADD corners 180 85.05112878 ne -180 -85.05112878 sw; GEOPOS corners ne sw
ZRANGE corners 0 -1 WITHSCORES; GEOHASH corners ne sw; GEOPOS g a m0; GEOPOS g; GEOPOS none a; GEOPOS text a
GEOHASH g a m0; GEOHASH none a; GEODIST g m0 a; GEODIST none a b; GEODIST g m0 m0; GEODIST g m0 m1 yards
GEODIST g m0 m1 m m; GEODIST text a b; GEOSEARCH g FROMMEMBER a BYRADIUS 1 m; GEOSEARCH none FROMMEMBER a BYRADIUS 1 m
GEOSEARCH text FROMMEMBER a BYRADIUS 1 m; GEOSEARCH g FROMMEMBER m0 BYRADIUS 0 m; GEOSEARCH g FROMMEMBER m0 BYRADIUS 1
GEOSEARCH g FROMMEMBER m0 BYRADIUS -1 m; GEOSEARCH g FROMMEMBER m0 BYRADIUS x m; GEOSEARCH g FROMMEMBER m0 BYBOX 1 1
GEOSEARCH g FROMMEMBER m0 BYBOX x 1 m; GEOSEARCH g FROMMEMBER m0 BYBOX 1 x m; GEOSEARCH g FROMMEMBER m0 BYBOX 1 -1 m
GEOSEARCH g FROMMEMBER m0 FROMLONLAT 1 1 BYRADIUS 1 m; GEOSEARCH g FROMMEMBER m0 BYRADIUS 1 m BYBOX 1 1 m
GEOSEARCH g BYRADIUS 1 m ASC ASC; GEOSEARCH g FROMMEMBER m0 ASC ASC ASC; GEOSEARCH g FROMMEMBER m0 BYRADIUS 1 m ANY
GEOSEARCH g FROMMEMBER m0 BYRADIUS 1 m COUNT 0; GEOSEARCH g FROMMEMBER m0 BYRADIUS 1 m COUNT
GEOSEARCH g FROMMEMBER m0 BYRADIUS 1 m STOREDIST; GEOSEARCH g FROMMEMBER m0 BYRADIUS 30000 km COUNT 200 ANY ASC
GEOSEARCH g frommember m0 byradius 30000 KM count 3; GEOSEARCHSTORE out g FROMMEMBER m0 BYRADIUS 1 m WITHDIST
GEOSEARCHSTORE out g FROMMEMBER m0 BYRADIUS 30000 km COUNT 7 ANY; GEOSEARCHSTORE out none FROMMEMBER a BYRADIUS 1 m
EXISTS out; GEORADIUS g 200 0 1 m; GEORADIUS g 0 0 1 m STORE; GEORADIUS g 0 0 1 m STORE out WITHHASH
GEORADIUS_RO g 0 0 1 m STORE out; GEORADIUSBYMEMBER none a x y; GEORADIUSBYMEMBER g a 1 m
GEORADIUSBYMEMBER_RO g m0 1 m STOREDIST out; GEORADIUS none 0 0 1 m STORE text; EXISTS text
"""


def random_commands(draw):
    """Yield commands that add members around each centre, and then read and search them."""
    members = []
    for longitude, latitude in CENTRES:
        words = []
        for _ in range(MEMBERS_PER_CENTRE):
            members.append(f"m{len(members)}")
            east = (longitude + draw.gauss(0, 0.5) + 180) % 360 - 180
            words += [repr(east), repr(latitude + draw.gauss(0, 0.5)), members[-1]]
        yield f"GEOADD g {' '.join(words)}"
    yield "ZRANGE g 0 -1 WITHSCORES"
    yield f"GEOPOS g {' '.join(members)}"
    yield f"GEOHASH g {' '.join(members)}"
    for _ in range(25):
        unit, per_km = draw.choice([("m", 1000), ("km", 1), ("ft", 3281), ("mi", 0.62)])
        radius, width, height = (round(draw.uniform(1, 150) * per_km, 2) for _ in range(3))
        member = draw.choice(members)
        position = "{} {}".format(*draw.choice(CENTRES))
        centre = draw.choice([f"FROMMEMBER {member}", f"FROMLONLAT {position}"])
        shape = draw.choice([f"BYRADIUS {radius} {unit}", f"BYBOX {width} {height} {unit}"])
        order = draw.choice(["ASC", "DESC", "COUNT 3", "DESC COUNT 4"])
        details = " ".join(draw.sample(["WITHDIST", "WITHHASH", "WITHCOORD"], draw.randint(0, 3)))
        read_only = draw.choice(["", "_RO"])
        yield f"GEODIST g {member} {draw.choice(members)} {unit}"
        yield f"GEOSEARCH g {centre} {shape} {order} {details}"
        yield f"GEORADIUS{read_only} g {position} {radius} {unit} {order} {details}"
        yield f"GEORADIUSBYMEMBER{read_only} g {member} {radius} {unit} {order} {details}"
        for storing in (
            f"GEOSEARCHSTORE out g {centre} {shape} {draw.choice(['', 'STOREDIST'])}",
            f"GEORADIUS g {position} {radius} {unit} {draw.choice(['STORE', 'STOREDIST'])} out",
            f"GEORADIUSBYMEMBER g {member} {radius} {unit} STORE out",
        ):
            yield storing
            yield "ZRANGE out 0 -1 WITHSCORES"


def rounded(reply):
    """Round the fractions in a reply, because Redis 7.0 prints more digits than later versions and Tenfold do."""
    mark, content = reply
    if isinstance(content, list):
        return mark, [rounded(element) for element in content]
    return (mark, round(float(content), 6)) if mark in "$," and b"." in content else reply


@pytest.mark.parametrize(("db", "proto"), [(0, 2), (CACHE_DATABASE, 3)])
@pytest.mark.long
async def test_geo_commands_reply_like_redis(redis_port, db, proto):
    edge_cases = [command for line in EDGE_CASES.strip().splitlines() for command in line.split("; ")]
    async with asyncio.timeout(120), DurableWorld(nodes=1) as world, connected(world, redis_port, db, proto) as pair:
        differences = []
        for command in ["SET text x", *random_commands(Random(db)), *edge_cases]:
            [ours], [expected] = [await server.send(command.split()) for server in (pair.ours, pair.reference)]
            if rounded(ours) != rounded(expected):
                differences.append(f"{command:.200}: {ours!s:.300} instead of {expected!s:.300}")
        assert not differences, "\n".join(differences)


def test_the_covering_ranges_include_every_position_in_the_area():
    """This also covers the poles, the 180th meridian, and areas as large as the earth."""
    draw = Random(1)

    def clamp(angle, limit):
        return max(-limit, min(angle, limit))

    inside = 0
    for _ in range(300):
        centre = Position(clamp(draw.uniform(-220, 220), 180), clamp(draw.uniform(-95, 95), geohash.LATITUDE_MAX))
        size_m = 10 ** draw.uniform(0, 7.7)
        shape = draw.choice([Circle(size_m), Box(size_m, size_m * draw.uniform(0.1, 10))])
        ranges = geohash.covering_ranges(centre, shape.enclosing_box())
        assert len(ranges) <= 2 * geohash.CELLS_PER_AXIS_MAX**2
        for _ in range(30):
            longitude = (centre.longitude + draw.gauss(0, size_m / 50_000) + 180) % 360 - 180
            latitude = clamp(centre.latitude + draw.gauss(0, size_m / 150_000), geohash.LATITUDE_MAX)
            score = geohash.encode(Position(longitude, latitude))
            if shape.contains(centre, geohash.decode(score)):
                inside += 1
                assert sum(score in scores for scores in ranges) == 1, (centre, shape, longitude, latitude)
    assert inside > 2000
