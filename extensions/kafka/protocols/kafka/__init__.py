"""Kafka's wire protocol, served on top of the stream engine. See docs/internals/streams.md.

`server` reads requests from connections, and `endpoint` maps each API to its handler. The handlers are in `produce`,
`fetch`, `log_offsets`, `metadata`, `topics`, `topic_configs`, `groups`, `incremental_groups`, `group_admin`, `offsets`,
`transactions`, `transaction_admin` and `log_dirs`.

Messages are the dataclasses of the kio library, which has one class per API and version. A handler serves all
advertised versions of its API. Its request is annotated with the class of one recent version, and it uses `getattr`
with a default for fields that older versions lack. It builds its response in one version too, and `messages` converts
that response to the client's version.
"""

import sys
from typing import cast

# kio imports Hypothesis if it is installed, which costs a node seconds and 20 MiB. An entry of None in `sys.modules`
# makes that import fail, and kio then does without it.
cast(dict[str, object], sys.modules).setdefault("hypothesis", None)
