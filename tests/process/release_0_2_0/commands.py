"""Run a script of commands written for commit 3f8aeb26, and describe the exit code and `--json` fields of each.

`commands.json` is the output of this program under the interpreter of a checkout of that commit, in an empty folder:
`.venv/bin/python commands.py > commands.json`. The script stays as it was written for that commit.
"""

import json
import re
import shlex
from pathlib import Path

from tests.process.command import tenfold

FILES = {
    "lines.txt": "one\ntwo\ntwo\n",
    "orders.json": '{"customer": "ann", "number": 17, "price": 9.5}\n',
    "people.csv": "name,zip\nann,007\nbob,1010\n",
    "edge.yaml": "services:\n  shop: 127.0.0.1:19081\nroutes:\n  /shop: {services: shop, policies: [cache]}\n",
}
SCRIPT = """
up --nodes 3 --shards 2 --zones a,b,c --doors sqs,s3,dynamodb,kafka,redis,elasticsearch,edge --repair-after 10m
status
env
ring
node list
rebalance --dry-run
contract
kv put greeting hello --ttl 1h
kv get greeting --consistency lease
kv get missing
kv put greeting late --if-version 1
kv put greeting
kv load lines.txt --prefix lines
kv load people.csv --prefix people --format csv --key name
kv scan --prefix lines/ --limit 2 --reverse
kv count --prefix lines/
kv dump --prefix lines
kv delete greeting
lock acquire nightly --ttl 10m --owner cron
lock acquire nightly --ttl 10m
lock list
lock release nightly --token 1
queue create jobs --max-receives 3 --dead-letters failed --visibility 10m
queue send jobs --file lines.txt
queue send jobs urgent --priority 5 --once first
queue receive jobs --count 2
queue receive jobs --done
queue list
queue show jobs
queue top --looks 1
queue redrive failed --to jobs
queue purge jobs
queue drop jobs
queue create wrong --partitions 0
items create orders --partition customer --sort number:N --index by-price=customer,price:N
items load orders.json --table orders
items put orders '{"customer": "ann", "number": 18, "price": 3}'
items put orders '{"customer": "ann", "number": 18}' --when 'attribute_not_exists(customer)'
items get orders ann 17
items get orders ann 99
items query orders ann --index by-price --reverse --limit 1
items describe orders
items tables
items dump orders
items delete orders ann 17
items create people --partition name
items load people.csv --table people
items get people bob
items drop orders
stream create log --partitions 2 --kept 7d
stream produce log --file lines.txt
stream produce log value --key key --partition 1
stream consume log --count 4
stream consume log --group billing --count 4
stream change log --kept-bytes 50000000
stream describe log
stream list
stream groups
stream drop log
stream describe log
search create notes --fields level:keyword
search load lines.txt --index notes
search find 'two OR three' --index notes
search attach items/people --index people
search detach people
search list
search drop notes
search find two --index notes
blob create files --versions --encrypted
blob notify files --queue uploads --prefix a/
blob expire files --prefix a/ --after 30d
blob cp lines.txt files/a/lines
blob cp files/a/lines copy.txt
blob ls
blob ls files --recursive --versions
blob stat files/a/lines
blob stat files/missing
blob presign files/a/lines --expires 1h
blob drop files
blob rm files --recursive --versions
blob rotate-key
cache set 2 --write through --store users/
cache set 0 --room 64MB --policy lru --ttl 1h --jitter 0.1
cache set 3 --policy unknown
cache show
cache stats
cache commands
cache drop --db 2 --prefix a
edge apply edge.yaml --check
edge apply edge.yaml
edge route /api http://127.0.0.1:19082 --balance round_robin --cache
edge routes
edge show
edge key ann --roles buyer
edge user bob secret
edge consumers
edge revoke ann
edge purge --tag shop
edge remove /api
kill n2
restart n2
kill n9
down --purge
"""
SHARD_OR_NODE = re.compile(r"\d+|n\d")


def fields(value, path=""):
    """Return the path and JSON type of every value in a document. A null counts as a field without a type."""
    if isinstance(value, dict):
        children = [(f"{path}.{'*' if SHARD_OR_NODE.fullmatch(key) else key}", child) for key, child in value.items()]
    elif isinstance(value, list):
        children = [(f"{path}[]", child) for child in value]
    elif value is None:
        return {path}
    else:
        return {path, f"{path}:{'number' if type(value) in (int, float) else type(value).__name__}"}
    return {path}.union(*(fields(child, child_path) for child_path, child in children))


def documents(text):
    decoder = json.JSONDecoder()
    while text := text.lstrip():
        document, end = decoder.raw_decode(text)
        yield document
        text = text[end:]


def run_script():
    """Run the script in the current folder. Return the results by line number and command."""
    for name, content in FILES.items():
        Path(name).write_text(content)
    results, directory = {}, Path("cluster").resolve()
    try:
        for number, line in enumerate(SCRIPT.strip().splitlines(), 1):
            process = tenfold(*shlex.split(line), "--json", "--dir", directory)
            paths = set().union(*map(fields, documents(process.stdout.decode())))
            typed = {path.rpartition(":")[0] for path in paths}
            results[f"{number}: {line}"] = {"exit": process.returncode, "fields": sorted(paths - typed - {""})}
    finally:
        if directory.exists():
            tenfold("down", "--purge", "--dir", directory)
    return results


if __name__ == "__main__":
    lines = [f"{json.dumps(command)}: {json.dumps(result)}" for command, result in run_script().items()]
    print("{\n" + ",\n".join(lines) + "\n}")
