"""A server that speaks MongoDB's wire protocol, and accepts only clients without a login. A test decides its responses."""

import socketserver
import struct
import threading
from contextlib import contextmanager, suppress

import bson

_HEADER = struct.Struct("<iiii")
_OP_REPLY, _OP_MSG = 1, 2013


class _Handler(socketserver.StreamRequestHandler):
    def handle(self):
        with suppress(OSError):
            while len(header := self.rfile.read(_HEADER.size)) == _HEADER.size:
                length, number, _, kind = _HEADER.unpack(header)
                body = self.rfile.read(length - _HEADER.size)
                is_message = kind == _OP_MSG  # the first command of a connection has the older form
                command = bson.decode(body[5:] if is_message else body[body.index(0, 4) + 9 :])
                start = bytes(5) if is_message else struct.pack("<iqii", 0, 0, 0, 1)
                reply = start + self.server.respond(command)
                self.wfile.write(
                    _HEADER.pack(_HEADER.size + len(reply), 0, number, kind if is_message else _OP_REPLY) + reply
                )


class MongoDbMock(socketserver.ThreadingTCPServer):
    """`commands` has those about users; `replies` has their next responses, and `hello` more about the server."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.place = f"127.0.0.1:{self.server_address[1]}"
        self.commands, self.replies, self.hello = [], [], {}
        self.iterations = 15_000

    def respond(self, command):
        if "saslStart" in command:
            nonce = command["payload"].rpartition(b"r=")[2]
            challenge = b"r=%sx,s=c2FsdA==,i=%d" % (nonce, self.iterations)
            return bson.encode({"ok": 1, "conversationId": 1, "done": False, "payload": challenge})
        if "saslContinue" in command:
            return bson.encode({"ok": 0, "code": 18, "errmsg": "Authentication failed."})
        if not next(iter(command)).endswith("User"):
            return bson.encode({"ok": 1, "ismaster": True, "maxWireVersion": 21, **self.hello})
        self.commands.append(command)
        reply = self.replies.pop(0) if self.replies else {"ok": 1}
        return reply if isinstance(reply, bytes) else bson.encode(reply)


@contextmanager
def mongodb_mock():
    with MongoDbMock() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
