"""A mock of the Kubernetes API on loopback, which enforces TLS, the token and the Role of the chaos Job's manifest."""

import json
import re
import ssl
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import yaml

from tenfold.cluster.remote.kubernetes_api import ACCOUNT_VARIABLE, HOST_VARIABLE, PORT_VARIABLE
from tenfold.cluster.security.certificates import create_authority, issue_certificate

MANIFEST = Path(__file__).parents[3] / "deploy/kubernetes-chaos.yaml"
NAMESPACE = "shop"
OWNER_UID = "uid-of-the-stateful-set"
ROUTE = re.compile(rf"/(?:api|apis/(\w+))/v1/namespaces/{NAMESPACE}/(\w+)/([\w-]+)")


def manifest_of(kind):
    return next(manifest for manifest in yaml.safe_load_all(MANIFEST.read_text()) if manifest["kind"] == kind)


class Failure(NamedTuple):
    """Replaces the reply to one request, which takes effect only if it `is_applied`. Status 0 is no reply at all."""

    status: int
    body: bytes = b""
    retry_after: str = ""
    is_applied: bool = False


class MockKubernetes:
    """Serves one StatefulSet and its `pods` during a `with` block. Deleting a pod only marks it as terminating."""

    def __init__(self, directory):
        self.rules = manifest_of("Role")["rules"]
        self.stateful_set = {"metadata": {"name": "tenfold", "uid": OWNER_UID}}
        self.pods = {}
        self.deletions = []  # the name and the grace period of each that was no dry run
        self.requests = 0
        self.failures = []  # for the next requests
        self.account = directory / "account"
        self.account.mkdir()
        authority = create_authority("kubernetes")
        (self.account / "ca.crt").write_bytes(authority.certificate)
        (self.account / "namespace").write_text(NAMESPACE)
        self.rotate_token()
        (directory / "server.pem").write_bytes(b"".join(issue_certificate(authority, "api", ["127.0.0.1"], 3600)))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(directory / "server.pem")
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
        self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self._server.api = self
        self.variables = {
            HOST_VARIABLE: "127.0.0.1",
            PORT_VARIABLE: str(self._server.server_port),
            ACCOUNT_VARIABLE: str(self.account),
        }

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()

    def rotate_token(self):
        self.token = uuid.uuid4().hex
        (self.account / "token").write_text(self.token)

    def create_pod(self, name, ip):
        owner = {"kind": "StatefulSet", "name": "tenfold", "uid": OWNER_UID, "controller": True}
        metadata = {"name": name, "uid": str(uuid.uuid4()), "ownerReferences": [owner]}
        self.pods[name] = {"metadata": metadata, "status": {"phase": "Running", "podIP": ip}}

    def answer(self, verb, path, authorization, options):
        """Return the status and the document of a reply."""
        if authorization != f"Bearer {self.token}":
            return 401, {"message": "Unauthorized"}
        group, resource, name = ROUTE.fullmatch(path).groups("")
        request = {"apiGroups": group, "resources": resource, "resourceNames": name, "verbs": verb}
        if not any(all(value in rule[field] for field, value in request.items()) for rule in self.rules):
            return 403, {"message": f'{resource} "{name}" is forbidden'}
        found = self.stateful_set if resource == "statefulsets" else self.pods.get(name)
        if found is None:
            return 404, {"message": f'{resource} "{name}" not found'}
        if verb == "delete":
            uid = found["metadata"]["uid"]
            if options.get("preconditions", {}).get("uid", uid) != uid:
                return 409, {"message": "Precondition failed"}
            if not options.get("dryRun"):
                self.deletions.append((name, options.get("gracePeriodSeconds")))
                found["metadata"] = found["metadata"] | {"deletionTimestamp": "2000-01-01T00:00:00Z"}
        return 200, found


class _Handler(BaseHTTPRequestHandler):
    def _serve(self):
        options = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}")
        api = self.server.api
        api.requests += 1
        failure = api.failures.pop(0) if api.failures else None
        if failure is None or failure.is_applied:
            status, document = api.answer(self.command.lower(), self.path, self.headers["Authorization"], options)
            body = json.dumps(document).encode()
        if failure is not None:
            status, body = failure.status, failure.body
        if not status:
            return
        self.send_response(status)
        if failure is not None and failure.retry_after:
            self.send_header("Retry-After", failure.retry_after)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self._serve()

    def do_DELETE(self):
        self._serve()

    def log_message(self, *_):
        pass
