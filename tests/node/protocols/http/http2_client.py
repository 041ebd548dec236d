"""A plain client of HTTP/2."""

import asyncio
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

from h2 import events
from h2.connection import H2Connection


class Client:
    """One connection. `responses` has the status and the body by stream, or the error code of a reset."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.h2 = H2Connection()
        self.h2.initiate_connection()
        self.responses = {}
        self.unfinished = {}

    def start(self, path="/", authority="localhost", **headers):
        stream_id = self.h2.get_next_available_stream_id()
        pseudo_headers = {":method": "POST", ":scheme": "http", ":authority": authority, ":path": path}
        self.h2.send_headers(stream_id, list((pseudo_headers | headers).items()))
        return stream_id

    async def send_body(self, stream_id, body):
        while body:
            size = min(self.h2.local_flow_control_window(stream_id), self.h2.max_outbound_frame_size)
            if size:
                self.h2.send_data(stream_id, body[:size])
                body = body[size:]
            else:
                await self.exchange()
        self.h2.end_stream(stream_id)

    async def exchange(self):
        """Send what is queued, and process the next bytes from the server."""
        self.writer.write(self.h2.data_to_send())
        if not (data := await asyncio.wait_for(self.reader.read(1 << 20), 60)):
            raise ConnectionResetError
        for event in self.h2.receive_data(data):
            match event:
                case events.ResponseReceived():
                    self.unfinished[event.stream_id] = (int(dict(event.headers)[b":status"]), bytearray())
                case events.DataReceived():
                    self.unfinished[event.stream_id][1].extend(event.data)
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                case events.StreamEnded():
                    self.responses[event.stream_id] = self.unfinished.pop(event.stream_id)
                case events.StreamReset():
                    self.responses[event.stream_id] = event.error_code

    async def response(self, stream_id):
        while stream_id not in self.responses:
            await self.exchange()
        return self.responses[stream_id]

    async def post(self, body, **head):
        stream_id = self.start(**head)
        await self.send_body(stream_id, body)
        return await self.response(stream_id)


@asynccontextmanager
async def connect(url):
    reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(url).port)
    try:
        yield Client(reader, writer)
    finally:
        writer.close()
