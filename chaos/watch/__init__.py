"""`tenfold chaos watch`: light clients of the six core services, beside a cluster that the user breaks by hand.

- `watcher`: starts and stops the parts below. Start reading there.
- `lane`, `stores`: write items to a service, read each back, and remove it.
- `holders`: the workers that share one lock, and whose death the user can watch.
- `observer`: the faults of the nodes, and why a shard does not answer.
- `ownership`: the watcher's names, and removing the data of watchers that are gone.
- `meter`, `figures`, `display`: what the clients experience now.
- `journal`, `totals`, `lock_check`, `verdict`: the bounded history, and its verdict.

See docs/internals/chaos.md.
"""
