"""Authentication by API key, password and JSON Web Token."""

import asyncio
import hmac
import json
import re
from base64 import b64encode
from hashlib import scrypt, sha256
from time import time

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.extensions.edge.protocols.harness import Harness

SECRET = "a secret that is long enough for HS256"
RSA = rsa.generate_private_key(65537, 2048)
EC = ec.generate_private_key(ec.SECP256R1())
PEM = RSA.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
KEY_HASHES = {key: sha256(key.encode()).hexdigest() for key in "123"}


def last_consumer(harness):
    """Return the X-Consumer values of the last request that the service received."""
    return re.findall(rb"(?i)x.consumer: (.*)\r\n", harness.requests[-1])


async def test_only_an_authenticated_consumer_is_named_to_the_service():
    ann, bob = ({"name": name, "roles": [name]} for name in ("ann", "bob\n\u00e9"))
    async with Harness({"key": {"roles": ["ann"]}}, key={KEY_HASHES["1"]: ann, KEY_HASHES["2"]: bob}) as harness:
        assert [(await harness.request(**headers))[0] for headers in ({}, {"x_api_key": "3"}, {"x_api_key": "2"})] == [
            401,
            401,
            403,
        ]
        assert not harness.requests and (await harness.request(x_api_key="1", x_consumer="root"))[0] == 200
        assert last_consumer(harness) == [b"ann"]
        harness.configure(policy={"p0": {"key": {}}})
        assert (await harness.request(x_api_key="2"))[0] == 200 and last_consumer(harness) == [b"bob%0A%C3%A9"]
        harness.configure(key={KEY_HASHES["1"]: None})
        assert (await harness.request(x_api_key="1"))[0] == 401
        harness.configure(route={"r": {"path": "/api", "services": {"s": 1}}})
        assert (await harness.request(x_consumer="root", raw_headers="X_Consumer: root\r\n"))[
            0
        ] == 200 and last_consumer(harness) == []


def stored_user(text):
    return {"password": "00ff:" + scrypt(text.encode(), salt=b"\0\xff", n=2**14, r=8, p=1).hex()}


async def test_a_password_is_accepted_until_it_changes():
    async def status_for(credentials):
        return (await harness.request(authorization="Basic " + b64encode(credentials.encode()).decode()))[0]

    async with Harness({"basic": {}}, user={"ann": stored_user("1"), "\u00e9": stored_user("2:3")}) as harness:
        assert [await status_for(text) for text in ("ann:2", "bob:1", "ann", ":", "\u00e9:2:3")] == [401] * 4 + [200]
        assert last_consumer(harness) == [b"%C3%A9"]
        malformed = ("Basic ?", "Basic /w==", "Bearer x", "Basic")
        assert [(await harness.request(authorization=text))[0] for text in malformed] == [401] * 4
        assert await asyncio.gather(*(status_for("ann:1") for _ in range(9))) == [200] * 9
        harness.configure(user={"ann": stored_user("4")})
        assert [await status_for(text) for text in ("ann:1", "ann:4")] == [401, 200]


def token(key=SECRET, algorithm="HS256", kid=None, **claims):
    claims = {"sub": "ann", "exp": time() + 3600, "aud": "shop", "iss": "us", "realm": {"roles": ["buy"]}} | claims
    claims = {name: value for name, value in claims.items() if value is not None}
    key = None if algorithm == "none" else jwt.Key.load(key, algorithm)
    return "Bearer " + jwt.encode(claims, key, algorithm, headers={"kid": kid} if kid else None)


def algorithm_confusion_token():
    """Return an HS256 token whose secret is the RSA public key. PyJWT refuses to sign one."""
    head, claims, _ = token(RSA, "RS256").removeprefix("Bearer ").split(".")
    head = jwt.utils.base64url_encode(b'{"alg":"HS256","typ":"JWT"}').decode()
    signed = hmac.digest(PEM.encode(), f"{head}.{claims}".encode(), "sha256")
    return f"Bearer {head}.{claims}.{jwt.utils.base64url_encode(signed).decode()}"


SHOP_CLAIMS = {"audience": "shop", "issuer": "us", "claim": "realm.roles"}
SECRET_POLICY = SHOP_CLAIMS | {"algorithms": ["HS256"], "secret": SECRET}
PEM_POLICY = SHOP_CLAIMS | {"algorithms": ["RS256"], "secret": PEM}
EC_JWK = json.loads(jwt.algorithms.ECAlgorithm.to_jwk(EC.public_key())) | {"kid": "e", "alg": "ES256"}
RSA_JWK = json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(RSA.public_key())) | {"kid": "r", "alg": "RS256"}
JWKS_POLICY = SHOP_CLAIMS | {"algorithms": ["ES256", "RS256"], "jwks": {"keys": [EC_JWK, RSA_JWK]}}


@pytest.mark.parametrize(
    ("settings", "valid", "invalid"),
    [
        (
            SECRET_POLICY,
            [token()],
            [
                token(exp=time() - 9),
                token(exp=None),
                token(nbf=time() + 3600),
                token(aud="bank"),
                token(iss="them"),
                token("x" * 32),
                token(None, "none"),
                "Bearer x",
                "Bearer",
                "Basic x",
            ],
        ),
        (PEM_POLICY, [token(RSA, "RS256")], [algorithm_confusion_token(), token(None, "none"), token(EC, "ES256")]),
        (
            JWKS_POLICY,
            [token(EC, "ES256", "e"), token(RSA, "RS256", "r")],
            [
                token(EC, "ES256", "r"),
                token(EC, "ES256", "x"),
                token(EC, "ES256"),
                token(None, "none", "e"),
                algorithm_confusion_token(),
            ],
        ),
    ],
)
async def test_a_token_is_accepted_only_if_every_part_is_valid(settings, valid, invalid):
    async with Harness({"jwt": settings}) as harness:
        for bearer in invalid:
            status, headers, _ = await harness.request(authorization=bearer)
            assert status == 401 and headers["www-authenticate"].startswith('Bearer realm="edge"')
        assert not harness.requests
        for bearer in valid * 2:
            assert (await harness.request(authorization=bearer))[0] == 200 and last_consumer(harness) == [b"ann"]
        other = SECRET_POLICY | {"secret": "another one that is as long as it must be"}
        for policy, status in (
            (settings | {"roles": ["buy"]}, 200),
            (settings | {"roles": ["sell"]}, 403),
            (other, 401),
        ):
            harness.configure(policy={"p0": {"jwt": policy}})
            assert (await harness.request(authorization=valid[0]))[0] == status
