"""The SQS protocol (JSON 1.0), implemented with Tenfold's own queue client. See docs/internals/shard-database.md.

- `service` is the entry point, and has the operations on messages.
- `queues` has the operations on queues, and `redrive` the message move tasks.
- `policy` edits a queue's access policy, which is stored but not enforced.
- `shapes`, `validation` and `attributes` validate the parameters of requests, and `errors` has SQS's errors.
- `access` checks that a credential has the rights that a request needs.
- `faults` produces injected faults, such as throttling and duplicate deliveries.
- `message` and `settings` map SQS messages and queue attributes to those of the queue engine.
"""
