"""Fetch a cluster's CA certificate from a node port, and verify it with a token.

The certificate is public, so a node hands it out in plain HTTP: `curl http://HOST:7400/ca.pem`. Nothing secret is sent
before it has been verified.

A *full* token contains the certificate's hash. A *short* token has only the secret, so the node adds a *proof*: a value
that only a holder of that secret can compute for this certificate.
"""

from __future__ import annotations

import asyncio
import hmac

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.security.addresses import split_address
from tenfold.cluster.security.token import TOKEN_VARIABLE, Token, hash_certificate, prove_certificate

CA_PATH = b"/ca.pem"
PROOF_PATH = b"/ca.pem?proof"
"""Adds a header with the proof for holders of a short token (see `prove_certificate`)."""
PROOF_HEADER = b"Tenfold-Proof: "

TIMEOUT_S = 5.0
REPLY_BYTES_MAX = 16 * 1024
HTTP2_SETTINGS_FRAME = b"\x04"  # The fourth byte that a plaintext gRPC server sends.


async def fetch_authority(address: str, token: Token | None) -> bytes | None:
    """Return the verified CA certificate of the node at `address`, or None if the node does not use TLS.

    Anyone can give the reply that leads to None, so the caller must decide whether plaintext is acceptable. `TokenDial`
    accepts it only on loopback. Raises ChannelBroken if no node answers, and UNAUTHENTICATED if the node uses TLS and
    `token` is None or belongs to another cluster.
    """
    reply = await _fetch(address, CA_PATH if token is None or token.ca_hash else PROOF_PATH)
    if _is_plaintext_grpc(reply):
        return None
    head, _, pem = reply.partition(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.1 200") or not pem.endswith(b"-----END CERTIFICATE-----\n"):
        raise ChannelBroken("it did not answer like a Tenfold node", sent=False)
    if token is None:
        raise TenfoldError(Code.UNAUTHENTICATED, f"the cluster at {address} needs a token; set {TOKEN_VARIABLE}")
    if token.ca_hash:
        if hash_certificate(pem) != token.ca_hash:
            raise TenfoldError(Code.UNAUTHENTICATED, f"the token belongs to another cluster than the one at {address}")
        return pem
    _, _, after_header_name = head.partition(PROOF_HEADER)
    proof, _, _ = after_header_name.partition(b"\r\n")
    if not hmac.compare_digest(proof, prove_certificate(pem, token.secret).encode()):
        raise TenfoldError(
            Code.UNAUTHENTICATED,
            f"the cluster at {address} does not know this token; `tenfold token` on one of its hosts prints its own",
        )
    return pem


async def fetch_unverified_authority(address: str) -> bytes:
    """Return whatever `address` hands out as its CA certificate, which must not be trusted. Raises ChannelBroken."""
    return (await _fetch(address, CA_PATH)).partition(b"\r\n\r\n")[2]


async def _fetch(address: str, path: bytes) -> bytes:
    """Return the raw reply to a GET request. Raises ChannelBroken."""
    try:
        host, port = split_address(address)
        async with asyncio.timeout(TIMEOUT_S):
            return await _request(host, port, path)
    except ConnectionRefusedError:
        raise ChannelBroken("connection refused", sent=False) from None
    except (OSError, ValueError) as error:
        raise ChannelBroken(str(error) or "no answer", sent=False) from None


def _is_plaintext_grpc(reply: bytes) -> bool:
    """Return whether a reply starts with an HTTP/2 SETTINGS frame, whose type follows three bytes of length."""
    return reply[3:4] == HTTP2_SETTINGS_FRAME


async def _request(host: str, port: int, path: bytes) -> bytes:
    """Send a GET request and return the raw reply, or its beginning if the server speaks HTTP/2."""
    reader, writer = await asyncio.open_connection(host, port)
    try:
        writer.write(b"GET %b HTTP/1.1\r\nHost: tenfold\r\nConnection: close\r\n\r\n" % path)
        reply = b""
        while len(reply) < REPLY_BYTES_MAX and not _is_plaintext_grpc(reply):
            if not (piece := await reader.read(REPLY_BYTES_MAX)):
                break
            reply += piece
        return reply
    finally:
        writer.close()


def format_reply(pem: bytes, proof: str) -> bytes:
    """Return the HTTP response that hands out the CA certificate. `proof` may be empty."""
    lines = [b"HTTP/1.1 200 OK", b"Content-Type: application/x-pem-file", b"Content-Length: %d" % len(pem)]
    if proof:
        lines.append(PROOF_HEADER + proof.encode())
    return b"\r\n".join([*lines, b"Connection: close", b"", pem])
