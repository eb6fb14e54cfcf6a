"""A fault-injecting front for MinIO. It is also an HTTP proxy, which takes every host name for its own."""

import contextlib
import http.client
import http.server
import select
import socket
import ssl
import threading
import urllib.parse


def error(status, code, headers=()):
    return status, dict(headers), f"<Error><Code>{code}</Code><Message>secret</Message></Error>".encode()


class Request(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        with contextlib.suppress(OSError):
            super().handle()

    def serve(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.url = urllib.parse.urlsplit(self.path)
        self.query = dict(urllib.parse.parse_qsl(self.url.query))
        self.is_listing = "list-type" in self.query
        response = self.server.front.fault(self)
        if self.command == "CONNECT" and not response:
            self.tunnel()
            return
        status, headers, body = response or self.forward()
        self.send_response_only(status)
        for name, value in ({"Content-Length": len(body)} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = do_CONNECT = serve

    def forward(self):
        """Passes the request on unchanged, so that MinIO checks its signature."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.front.store_port)) as store:
            store.request(self.command, f"{self.url.path}?{self.url.query}", self.body, self.headers)
            response = store.getresponse()
            headers = {name: value for name in ("ETag", "Last-Modified") if (value := response.getheader(name))}
            return response.status, headers, response.read()

    def tunnel(self):
        self.send_response_only(200)
        self.end_headers()
        self.close_connection = True
        with socket.create_connection(("127.0.0.1", self.server.front.tls_port)) as inner:
            other = {inner: self.connection, self.connection: inner}
            while True:
                source = select.select(list(other), [], [])[0][0]
                if not (data := source.recv(1 << 16)):
                    return
                other[source].sendall(data)


class Front:
    """`fault` gets each request, and may return the status, headers and body of a response."""

    def __init__(self, store_port, cert, key):
        self.store_port = store_port
        self.fault = lambda _: None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(cert, key)
        self.port = self.listen(None)
        self.tls_port = self.listen(context)

    def listen(self, context):
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Request)
        server.front = self
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return server.server_port
