"""S3's aws-chunked bodies. The first byte selects the request's headers, and the rest is the body.

Only S3Error escapes. The result does not depend on how the network cuts the body, any content survives encoding and
decoding, and no signed body but the signed one is accepted.
"""

import asyncio
import base64
import hashlib
import zlib

from aiohttp import StreamReader

from tenfold.cluster.formats.aws_signatures import ChunkSigner
from tenfold.extensions.s3.protocols.s3.errors import S3Error
from tenfold.extensions.s3.protocols.s3.payload import Payload
from tests.fuzz.inputs import cut_into_pieces

INPUT_BYTES_MAX = 4000
FINDINGS = {
    "a trailer that is not UTF-8": b"\0" + b"0\r\n\xd5",
    "a chunk header without an end": b"\0" + b"f" * 3000,
}
SECRET = "secret"
CONTENT = b"hello, world"
UNSIGNED = {"x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER"}
WITH_TRAILER = UNSIGNED | {"x-amz-trailer": "x-amz-checksum-crc32"}
WITH_LENGTH = UNSIGNED | {"x-amz-decoded-content-length": str(len(CONTENT))}
SIGNED = {
    "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
    "x-amz-date": "20240101T000000Z",
    "authorization": "AWS4-HMAC-SHA256 Credential=a/20240101/local/s3/aws4_request, SignedHeaders=host, Signature=0",
}
HEADERS = (UNSIGNED, WITH_TRAILER, WITH_LENGTH, SIGNED)
DICTIONARY = [b"\r\n", b"0\r\n", b";chunk-signature=", b"x-amz-checksum-crc32:", b"x-amz-trailer-signature:", b"f" * 16]
READ_BUFFER_BYTES = 512
"""Far below the server's, so that the fuzzer's short inputs can overflow it."""


def encode(pieces):
    checksum = base64.b64encode(zlib.crc32(b"".join(pieces)).to_bytes(4))
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces)
    return chunks + b"0\r\nx-amz-checksum-crc32:%b\r\n\r\n" % checksum


def seeds():
    signer = ChunkSigner(SIGNED, SECRET)
    signed = b""
    for piece in (CONTENT[:5], CONTENT[5:], b""):
        signature = signer.sign_chunk(hashlib.sha256(piece).digest()).encode()
        signed += b"%x;chunk-signature=%b\r\n%b\r\n" % (len(piece), signature, piece)
    plain = b"5\r\nhello\r\n7\r\n, world\r\n0\r\n\r\n"
    return [b"\0" + plain, b"\1" + encode([CONTENT[:3], CONTENT[3:]]), b"\2" + plain, b"\3" + signed]


class Connection:
    """Stands for both the request and aiohttp's protocol. It delivers one piece of the body per turn of the loop."""

    connected = True
    _reading_paused = False

    def __init__(self, pieces):
        self._pieces = iter(pieces)

    async def open_body(self):
        reader = StreamReader(self, READ_BUFFER_BYTES, loop=asyncio.get_running_loop())
        self._deliver(reader)
        return reader

    def _deliver(self, reader):
        if piece := next(self._pieces, b""):
            reader.feed_data(piece)
            asyncio.get_running_loop().call_soon(self._deliver, reader)
        else:
            reader.feed_eof()

    def pause_reading(self):
        """Ignore backpressure, as the inputs are short."""

    def resume_reading(self, resume_parser=True):
        """Ignore backpressure, as the inputs are short."""


async def decode(headers, pieces):
    """Return the content, or the code of the error."""
    try:
        return await Payload(headers, Connection(pieces), SECRET).document()
    except S3Error as error:
        return error.code


async def check_body(headers, body):
    result = await decode(headers, [body])
    assert await decode(headers, cut_into_pieces(body)) == result
    if headers is SIGNED and isinstance(result, bytes):
        assert result == CONTENT
    assert await decode(WITH_TRAILER, [encode(cut_into_pieces(body))]) == body


def check(data):
    if data:
        asyncio.run(check_body(HEADERS[data[0] % len(HEADERS)], data[1:]))
