"""The S3 API, on top of the blob client.

`service` authenticates a request, `operations` selects its handler, `access` authorizes it, and `parameters` refuses
what the handler would ignore. A handler receives a `call.Call` and reads the body through `payload`. Most other modules
contain handlers. `bucket_policy` is about bucket policies, and `policy` about the policy of a form upload.
"""
