"""Builds a Cloud Storage client that never searches for credentials."""

from google.auth.credentials import AnonymousCredentials
from google.cloud import storage


def storage_client(env):
    headers = {"Authorization": f"Bearer {env['STORAGE_ACCESS_TOKEN']}"} if "STORAGE_ACCESS_TOKEN" in env else {}
    options = {"api_endpoint": env["STORAGE_EMULATOR_HOST"]}
    client = storage.Client("test", AnonymousCredentials(), client_options=options)
    client._http.headers.update(headers)  # Unlike `extra_headers`, these also go with a batch.
    return client
