"""The SNS protocol: topics that fan out to queues. See docs/internals/shard-database.md.

- `service` is the entry point, and has the operations that publish.
- `management` has the operations on topics and subscriptions.
- `topics` reads and writes stored topics.
- `message` validates a published message, and builds the copy that each subscribed queue gets.
- `shapes`, `attributes` and `arns` validate the parameters of requests, and `errors` has SNS's errors.
- `access` checks that a credential has the rights that a request needs.
"""
