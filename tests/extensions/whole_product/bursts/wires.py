"""Minimal clients that send one request and do not decode its answer. A real one would need more CPU time than a node.

Each function connects, and returns a function that reads. That returns the answer's size, or None after the protocol's
retriable error. The cluster must have no authentication.
"""

import asyncio
import struct

import bson


async def connect(stack, address):
    host, _, port = address.rpartition("//")[2].partition("/")[0].split(",")[0].rpartition(":")
    reader, writer = await asyncio.open_connection(host.rpartition("@")[2], int(port), limit=1 << 24)
    stack.callback(writer.close)
    return reader, writer


async def _read_frame(reader):
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))


def _frame(body):
    return len(body).to_bytes(4, "big") + body


async def http(stack, url, target, *, headers=(), body="", refusal=b"no refusal"):
    reader, writer = await connect(stack, url)
    lines = [f"{target} HTTP/1.1", "Host: localhost", f"Content-Length: {len(body)}", *headers, "", body]

    async def read():
        writer.write("\r\n".join(lines).encode())
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        answer = await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
        if head.startswith(b"http/1.1 200"):
            return len(answer)
        assert refusal in answer, head + answer
        return None

    return read


async def text(stack, address, request, ending):
    """Serves Redis and Memcached, which refuse nothing."""
    reader, writer = await connect(stack, address)

    async def read():
        writer.write(request)
        return len(await reader.readuntil(ending))

    return read


async def kafka_metadata(stack, address):
    reader, writer = await connect(stack, address)

    async def read():
        writer.write(_frame(struct.pack(">hhihi", 3, 1, 1, 0, -1)))  # Metadata, version 1, for all topics
        try:
            return len(await _read_frame(reader))
        except asyncio.IncompleteReadError:  # This response has no place for an error.
            return None

    return read


async def mongodb(stack, address, command):
    reader, writer = await connect(stack, address)
    body = bytes(5) + bson.encode(command)

    async def read():
        writer.write(struct.pack("<iiii", 16 + len(body), 1, 0, 2013) + body)  # OP_MSG
        answer = await reader.readexactly(int.from_bytes(await reader.readexactly(4), "little") - 4)
        return None if b"HostUnreachable" in answer[:500] else len(answer)

    return read


async def cassandra(stack, address, query):
    reader, writer = await connect(stack, address)

    async def exchange(opcode, body):
        writer.write(struct.pack(">BBhB", 4, 0, 0, opcode) + _frame(body))
        return (await reader.readexactly(5))[-1], await _read_frame(reader)

    await exchange(0x01, b"\0\1\0\x0bCQL_VERSION\0\x053.0.0")  # STARTUP

    async def read():
        opcode, answer = await exchange(0x07, _frame(query.encode()) + struct.pack(">HBi", 4, 4, 5000))  # QUERY
        is_overloaded = opcode == 0 and answer.startswith(b"\0\0\x10\x01")
        return None if is_overloaded else len(answer)

    return read


async def bolt(stack, address, query):
    reader, writer = await connect(stack, address)

    def chunked(message):
        return len(message).to_bytes(2, "big") + message + bytes(2)

    writer.write(bytes.fromhex("6060b017 00000005") + bytes(12) + chunked(b"\xb1\x01\xa1\x86scheme\x84none"))  # HELLO
    await reader.readexactly(4)
    await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big") + 2)
    run = chunked(b"\xb3\x10\xd0" + bytes([len(query)]) + query.encode() + b"\xa0\xa0")

    async def read():
        writer.write(run + chunked(b"\xb1\x3f\xa1\x81n\xff"))  # PULL all rows
        started = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big") + 2)
        if b"NoThreadsAvailable" in started:
            return None
        assert started.startswith(b"\xb1\x70"), started
        return len(await reader.readuntil(b"\xb1\x70"))  # the SUCCESS after the rows

    return read


async def zookeeper_children(stack, address, path):
    reader, writer = await connect(stack, address)
    writer.write(_frame(struct.pack(">iqiq", 0, 0, 40_000, 0) + _frame(bytes(16)) + b"\0"))
    await _read_frame(reader)

    async def read():
        writer.write(_frame(struct.pack(">ii", 1, 8) + _frame(path.encode()) + b"\0"))
        return len(await _read_frame(reader))

    return read
