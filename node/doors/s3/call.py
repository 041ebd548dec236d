"""One request of an S3 client: what it asks for, and its body, out of its aws-chunked wrapping and hashed on the way.

Laws: a body that ends early is no body, and what is not what its client signed or claims is refused; both before anything is committed.
"""

from __future__ import annotations

import asyncio
import hashlib
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import quote
from xml.etree.ElementTree import Element

from awscrt import checksums

from tenfold.client.blob.bodies import cut
from tenfold.client.client import Client
from tenfold.cluster.chunks import BLOCK
from tenfold.cluster.doors import USER
from tenfold.node.doors.aws.documents import parsed
from tenfold.node.doors.aws.signature import Chain, is_same
from tenfold.node.doors.http import Request
from tenfold.node.doors.s3.answers import SUM, Refused
from tenfold.proto.gen.blob_pb2 import BlobObject

SEALED = "x-amz-server-side-encryption"
UNSUPPORTED = (f"{SEALED}-", "x-amz-object-lock", "x-amz-website", "x-amz-grant", "x-amz-write-offset")
ACLS = ("", "private", "bucket-owner-full-control", "bucket-owner-read")
CRC = {"crc32": 4, "crc32c": 4, "crc64nvme": 8}
"""So many bytes long."""
CHECKSUMS = (*CRC, "sha1", "sha256")
DOCUMENT_BYTES_MAX = 8 * 1024 * 1024
BESIDE = 4096  # larger blocks are hashed on a thread


class Call:
    """`secret` is what requests must be signed with, or "". `mark` tells the operation from the plain one, as in `?acl`."""

    def __init__(self, request: Request, bucket: str, key: str, client: Client, secret: str) -> None:
        self.request, self.bucket, self.key, self.secret = request, bucket, key, secret
        self.client, self.blob = client, client.blob
        self.run, self.ask = partial(self.blob.tell, bucket=bucket), partial(self.blob.look, bucket=bucket)
        self.headers, self.arguments = request.headers, request.arguments
        self.secrets, self.mark = {USER: secret} if secret else {}, ""

    def check(self) -> None:
        """What is asked for by a header and not done would be done wrong."""
        if self.headers.get("x-amz-acl", "") not in ACLS:
            raise Refused("AccessControlListNotSupported")
        if unsupported := [name for name in self.headers if name.startswith(UNSUPPORTED)]:
            raise Refused("NotImplemented", f"{unsupported[0]} is not supported.")
        if self.headers.get(SEALED, "AES256") != "AES256":
            raise Refused("NotImplemented", f"{SEALED} must be AES256; keys are the cluster's own.")

    def shown(self, text: str) -> str:
        """A key as its client wants it listed."""
        return quote(text, safe="/") if self.arguments.get("encoding-type") == "url" else text

    def number(self, name: str, default: int, most: int, least: int = 0, *, strict: bool = False) -> int:
        """An argument; unless `strict`, one above `most` counts as that."""
        text = self.arguments.get(name) or str(default)
        if not (text.isascii() and text.isdigit()) or int(text) < least or (strict and int(text) > most):
            raise Refused("InvalidArgument", f"{name} is {text!r}, must be a number from {least} to {most}")
        return min(int(text), most)

    async def found(self, **fields: Any) -> BlobObject:
        """The object, or the version of it that is asked for."""
        return await self.blob.find(self.bucket, self.key, version=self.arguments.get("versionId", ""), **fields)

    # -- the body ------------------------------------------------------------------------------------------------------

    def payload(self, checksum: str = "") -> Payload:
        return Payload(self.headers, self.request, self.secret, checksum)

    async def document(self, root: str) -> Element:
        """As XML."""
        try:
            found = parsed(await self.payload().document())
        except ValueError as error:
            raise Refused("MalformedXML", str(error)) from None
        if found.tag != root:
            raise Refused("MalformedXML", f"The body is {found.tag!r}, must be {root!r}.")
        return found


class Digests:
    """Everything that a client may want to know of a body, in one pass. The MD5 is always among it."""

    def __init__(self, names: set[str]) -> None:
        wanted = {"md5", *names} & {"md5", "sha1", "sha256"}
        self._hashes = {name: hashlib.new(name, usedforsecurity=False) for name in wanted}
        self._crc = {name: 0 for name in CRC if name in names}

    def update(self, block: bytes) -> None:
        for each in self._hashes.values():
            each.update(block)
        for name, value in self._crc.items():
            self._crc[name] = getattr(checksums, name)(block, value)

    def raw(self, name: str) -> bytes:
        return self._hashes[name].digest() if name in self._hashes else self._crc[name].to_bytes(CRC[name], "big")


def checksum_of(parts: Sequence[bytes], sizes: Sequence[int], name: str, kind: str) -> str:
    """Of a whole by its parts' own: a CRC of all bytes, or that of the parts' as S3 has it."""
    if kind == "FULL_OBJECT":
        whole = 0
        for part, size in zip(parts, sizes, strict=True):
            whole = getattr(checksums, f"combine_{name}")(whole, int.from_bytes(part, "big"), size)
        return b64encode(whole.to_bytes(CRC[name], "big")).decode()
    digests = Digests({name})
    digests.update(b"".join(parts))
    return f"{b64encode(digests.raw(name)).decode()}-{len(parts)}"


class Payload:
    """`secret` is what chunks must be signed with, or "". `wanted` is a checksum that is made if none is claimed. `checksums` are those to keep,
    and `etag` is known, after the last of the `blocks`."""

    def __init__(self, headers: Mapping[str, str], source: Any, secret: str = "", wanted: str = "") -> None:
        """`source` gives bytes, and where they are wrapped has a `reader`, as a Request."""
        self._headers, self._source, self._secret, self._wanted = headers, source, secret, wanted
        self._sha256, self.size = headers.get("x-amz-content-sha256", ""), 0
        self._wrapped, signed = self._sha256.startswith("STREAMING-"), len(self._sha256) == 64
        self.checksums = _claimed(headers)
        self._trailer = headers.get("x-amz-trailer", "").lower().removeprefix(SUM)
        if self._trailer and self._trailer not in CHECKSUMS:
            raise Refused("NotImplemented", f"x-amz-trailer: {self._trailer!r} is no known checksum")
        self._digests = Digests({*self.checksums, self._trailer, wanted, "sha256" * signed})

    @property
    def etag(self) -> str:
        return self._digests.raw("md5").hex()

    async def blocks(self) -> AsyncIterator[bytes]:
        """Refused at their end if they are not what was claimed. The loop goes on while a block is hashed."""
        async for block in cut(self._unwrapped() if self._wrapped else self._source):
            if len(block) > BESIDE:
                await asyncio.to_thread(self._digests.update, block)
            else:
                self._digests.update(block)
            self.size += len(block)
            yield block
        self._check()

    async def document(self) -> bytes:
        """All of it, checked."""
        found = []
        async for block in self.blocks():
            found.append(block)
            if self.size > DOCUMENT_BYTES_MAX:
                raise Refused("MaxMessageLengthExceeded", f"The body has at most {DOCUMENT_BYTES_MAX} bytes.")
        return b"".join(found)

    def _check(self) -> None:
        headers, raw = self._headers, self._digests.raw
        claimed = headers.get("x-amz-decoded-content-length" if self._wrapped else "content-length", "")
        if claimed and int(claimed) != self.size:
            raise Refused("IncompleteBody")
        if len(self._sha256) == 64 and raw("sha256").hex() != self._sha256:
            raise Refused("XAmzContentSHA256Mismatch")
        if self._trailer and self._trailer not in self.checksums:
            raise Refused("IncompleteBody", "The checksum that x-amz-trailer names did not come.")
        md5 = {"md5": headers["content-md5"]} if "content-md5" in headers else {}
        if any(b64decode(value) != raw(name) for name, value in (self.checksums | md5).items()):
            raise Refused("BadDigest")
        if self._wanted:
            self.checksums.setdefault(self._wanted, b64encode(raw(self._wanted)).decode())

    async def _unwrapped(self) -> AsyncIterator[bytes]:
        """`<hex size>[;chunk-signature=…]`, bytes, line end; after size 0 the trailers."""
        reader = await self._source.reader()
        signed = self._secret and self._sha256.startswith("STREAMING-AWS4-HMAC-SHA256-PAYLOAD")
        chain = Chain(self._headers, self._secret) if signed else None
        size = -1
        while size:
            told, _, signature = _line(await reader.readline()).partition(";chunk-signature=")
            size = left = int(told, 16)
            digest = hashlib.sha256()
            while left:
                piece = await reader.read(min(left, BLOCK)) if left > 0 else b""
                if not piece:
                    raise Refused("IncompleteBody")
                left -= len(piece)
                if chain is not None:
                    digest.update(piece)
                yield piece
            if chain is not None and not is_same(chain.next(digest.digest()), signature):
                raise Refused("SignatureDoesNotMatch")
            if size and _line(await reader.readline()):
                raise Refused("IncompleteBody")
        trailers: dict[str, str] = {}
        while (line := await reader.readline()).strip():
            name, _, value = _line(line).partition(":")
            trailers[name.strip().lower()] = value.strip()
        signature = trailers.pop("x-amz-trailer-signature", "")
        if chain is not None and self._trailer and not is_same(chain.trailer(trailers), signature):
            raise Refused("SignatureDoesNotMatch")
        self.checksums |= _claimed(trailers)


def _claimed(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: headers[SUM + name] for name in CHECKSUMS if SUM + name in headers}


def _line(line: bytes) -> str:
    if not line.endswith(b"\r\n"):
        raise Refused("IncompleteBody")
    return line[:-2].decode()
