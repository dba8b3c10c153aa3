"""Verifies webhooks with the Standard Webhooks reference library.

Prints its port, then one JSON line per verified request. The status code of each response is read
from stdin.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

from standardwebhooks import Webhook


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        try:
            report = Webhook(sys.argv[1]).verify(body, dict(self.headers))
        except Exception as error:
            report = {"error": repr(error)}
        report |= {"id": self.headers["webhook-id"], "path": self.path}
        print(json.dumps(report), flush=True)
        self.send_response(int(sys.stdin.readline()))
        self.send_header("location", "/redirected")
        self.end_headers()


server = HTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
