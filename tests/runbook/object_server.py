"""One bucket, `backups`, in the dialects of S3, Google and Azure. It needs no package.

It grants only what the manual asks for, so any request for the bucket itself is denied. A
listing has one entry per page. Of S3 it knows no multipart upload.
"""

import json
import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

PATH = re.compile(r"(?:/account|.*/storage/v1/b)?/(\w+)(?:/o\b)?/?(.*)")


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_):
        pass

    def reply(self, status, body=b"", headers=()):
        body = json.dumps(body) if isinstance(body, dict) else body
        kind = "application/xml" if isinstance(body, str) else "application/octet-stream"
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        usual = {
            "Content-Length": len(body),
            "Content-Type": kind,
            "ETag": '"1"',
            "x-ms-blob-type": "BlockBlob",
        }
        for name, value in (usual | dict(headers)).items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body * (self.command != "HEAD"))

    def deny(self, status, code, text):
        body = f"<Error><Code>{code}</Code><Message>{text}\nRequestId:1</Message></Error>"
        is_google = self.server.dialect == "gs"
        self.reply(
            status, {"error": {"message": text}} if is_google else body, {"x-ms-error-code": code}
        )

    def handle_any(self):
        server, url = self.server, urlsplit(self.path)
        (bucket, name), query = (
            PATH.fullmatch(unquote(url.path)).groups(),
            dict(parse_qsl(url.query)),
        )
        size = int(self.headers.get("Content-Length", 0))
        if size > 1 << 20 and not server.is_reading.is_set():
            server.stalled_bytes.append(size)
            server.is_reading.wait()
            self.close_connection = True
            return
        body = self.rfile.read(size)
        if bucket != "backups":
            self.deny(404, "NoSuchBucket", "It does not exist.")
        elif server.is_denying:
            self.deny(403, "AccessDenied", "It is denied.")
        elif self.command in {"PUT", "POST"}:
            self.write(name, query, body)
        elif not name and query.keys() & {"delimiter", "prefix"}:
            self.list(query)
        elif not name:
            self.deny(403, "AccessDenied", "That permission is not documented.")
        else:
            self.access(name, query)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = handle_any

    def access(self, name, query):
        dialect, content = self.server.dialect, self.server.objects.get(name)
        if self.command == "DELETE" and (content is not None or "upload_id" in query):
            self.server.objects.pop(name, None)
            self.reply(202 if dialect == "az" else 204)
        elif content is None:
            self.deny(404, "BlobNotFound" if dialect == "az" else "NoSuchKey", "It is missing.")
        elif dialect == "gs" and query.get("alt") != "media":
            self.reply(200, {"name": name, "size": len(content)})
        elif span := re.findall(r"\d+", self.headers["Range"] or self.headers["x-ms-range"] or ""):
            first, last = int(span[0]), min(int(span[1]), len(content) - 1)
            self.reply(
                206,
                content[first : last + 1],
                {"Content-Range": f"bytes {first}-{last}/{len(content)}"},
            )
        else:
            self.reply(200, content)

    def write(self, name, query, body):
        objects, parts, headers = self.server.objects, self.server.parts, {}
        if query.get("uploadType") == "multipart":
            _, metadata, content = body.split(b"\n\n", 2)
            objects[json.loads(metadata.splitlines()[0])["name"]] = content.rpartition(b"\n--")[0]
        elif query.get("uploadType") == "resumable":
            headers["Location"] = (
                f"{self.server.url}/backups/{json.loads(body)['name']}?upload_id=1"
            )
        elif "upload_id" in query:
            objects[name] = objects.get(name, b"") + body
        elif "blockid" in query:
            parts[query["blockid"]] = body
        elif query.get("comp") == "blocklist":
            objects[name] = b"".join(map(parts.pop, re.findall(r">([\w=+/]+)</", body.decode())))
        else:
            objects[name] = body
        self.reply(
            201 if self.server.dialect == "az" else 200,
            {} if self.server.dialect == "gs" else b"",
            headers,
        )

    def list(self, query):
        level = re.compile(re.escape(query.get("prefix", "")) + "[^/]*/?")
        after = max(query.get(one, "") for one in ("marker", "pageToken", "continuation-token"))
        matches = filter(None, map(level.match, [*self.server.objects]))
        entry, *rest = sorted({match[0] for match in matches if match[0] > after}) or [""]
        token, is_prefix = entry if rest else "", entry.endswith("/")
        size = str(len(self.server.objects.get(entry, b"")))
        if self.server.dialect == "gs":
            row = {"prefixes": [entry]} if is_prefix else {"items": [{"name": entry, "size": size}]}
            page = (row if entry else {}) | ({"nextPageToken": token} if token else {})
        elif self.server.dialect == "az":
            name = tag("Name", entry)
            row = (
                tag("BlobPrefix", name)
                if is_prefix
                else tag(
                    "Blob",
                    name
                    + tag("Properties", tag("BlobType", "BlockBlob") + tag("Content-Length", size)),
                )
            )
            page = tag(
                "EnumerationResults",
                tag("Prefix", query.get("prefix", ""))
                + tag("Delimiter", "/")
                + tag("Blobs", row * bool(entry))
                + tag("NextMarker", token),
            )
        else:
            row = (
                tag("CommonPrefixes", tag("Prefix", entry))
                if is_prefix
                else tag("Contents", tag("Key", entry) + tag("Size", size))
            )
            more = tag("IsTruncated", "true") + tag("NextContinuationToken", token)
            page = tag("ListBucketResult", row * bool(entry) + more * bool(token))
        self.reply(200, page)


def tag(name, content):
    return f"<{name}>{content}</{name}>"


@contextmanager
def object_server(dialect):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.dialect, server.url = dialect, f"http://127.0.0.1:{server.server_port}"
        server.objects, server.parts, server.stalled_bytes = {}, {}, []
        server.is_denying, server.is_reading = False, threading.Event()
        server.is_reading.set()
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server
        finally:
            server.is_reading.set()
            server.shutdown()
