"""The SNS protocol: topics that fan out to queues. See docs/internals/queues.md.

- `service`: the entry point and the operations that publish. `management`: those on topics and subscriptions.
- `topics`: how a topic is stored. `message`: a published message, and the copy that each queue gets.
- `filters`: filter policies. `conditions`: their operators.
- `shapes`, `attributes`, `arns`, `errors`: what requests may contain, and the errors for what they may not.
- `access`: the rights that requests need.
"""
