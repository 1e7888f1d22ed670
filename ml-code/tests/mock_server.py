"""An HTTP server on the loopback interface, in the place of a service that tests can't reach."""

import contextlib
import http.server
import threading


@contextlib.contextmanager
def serving(answer):
    """Yields the URL of a server. `answer` takes a path, and returns a status and bytes."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self):
            status, body = answer(self.path)
            self.send_response(status)
            self.send_header("Content-Type", "text/html")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(body)

        do_GET = respond
        do_PUT = respond
        do_HEAD = respond

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
