"""An HTTP proxy between two loopback ports that is slow or fails, as a file says.

Usage: faulty_proxy.py LISTEN_PORT SERVER_PORT MODE_FILE. The modes are ok, slow, flaky, down and
unfinished, which is slow and refuses to store a manifest, so that a backup cannot finish.
"""

import http.client
import http.server
import pathlib
import random
import sys
import time


class Handler(http.server.BaseHTTPRequestHandler):
    """Forwards one request. Injected faults are printed."""

    protocol_version = "HTTP/1.1"

    def forward(self) -> None:
        mode = pathlib.Path(sys.argv[3]).read_text().strip()
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        fault = "refuse" if mode == "down" else ""
        if mode == "flaky" and random.random() < 0.3:
            fault = random.choice(["refuse", "lose the response", "cut the response"])
        if mode == "unfinished" and self.command == "PUT" and self.path.endswith("/manifest"):
            fault = "refuse"
        if mode in ("slow", "unfinished"):
            time.sleep(random.uniform(0.2, 1.0))
        if fault:
            print(fault, self.command, self.path, flush=True)
        if fault == "refuse":
            self.send_error(503)
            return
        server = http.client.HTTPConnection("127.0.0.1", int(sys.argv[2]), timeout=60)
        server.request(self.command, self.path, body, dict(self.headers.items()))
        response = server.getresponse()
        content = response.read()
        server.close()
        if fault:
            self.close_connection = True
        if fault == "lose the response":
            return
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content[: len(content) // 2] if fault else content)

    do_GET = do_PUT = do_POST = do_DELETE = forward


if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
