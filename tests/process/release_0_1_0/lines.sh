#!/bin/bash
# A program of commands as README of commit 311a8cd shows them. It stays as it was written for that commit.
# lines.sh DIRECTORY
set -eu -o pipefail
at=(--dir "$1")

code() { # code EXPECTED COMMAND...
    local expected=$1 got=0
    shift
    "$@" >/dev/null 2>last || got=$?
    [ "$got" = "$expected" ] || { echo "$*: $got, not $expected: $(cat last)" >&2; exit 1; }
}

tenfold up --nodes 3 "${at[@]}"
tenfold kv put greeting hello "${at[@]}"
[ "$(tenfold kv get greeting "${at[@]}")" = hello ]
printf 'one\ntwo\ntwo\n' > lines.txt
tenfold kv load lines.txt --prefix lines "${at[@]}"
[ "$(tenfold kv scan --prefix lines/ "${at[@]}" | cut -f 2 | tr '\n' ,)" = one,two,two, ]
tenfold kv dump --prefix lines "${at[@]}" | cmp - lines.txt
[ "$(tenfold kv count --prefix lines/ "${at[@]}")" = 3 ]
code 1 tenfold kv get missing "${at[@]}"
grep -q '^error: no such key: missing$' last
code 1 tenfold kv put greeting late --if-version 1 "${at[@]}"
code 64 tenfold kv put greeting "${at[@]}"
code 64 tenfold kv put '' x "${at[@]}"

token=$(tenfold lock acquire nightly --ttl 60 --owner cron "${at[@]}")
code 1 tenfold lock acquire nightly --ttl 60 "${at[@]}"
tenfold kv put report text --if-fence "nightly:$token" "${at[@]}"
tenfold lock release nightly --token "$token" "${at[@]}"
export at_directory=$1
tenfold lock run nightly --ttl 10 --wait 60 "${at[@]}" -- \
    bash -c 'tenfold kv put report newer --if-fence nightly:$TENFOLD_LOCK_TOKEN --dir "$at_directory"'
code 1 tenfold kv put report late --if-fence "nightly:$token" "${at[@]}"
code 7 tenfold lock run nightly --ttl 10 "${at[@]}" -- bash -c 'exit 7'

tenfold status "${at[@]}" | grep -q n2
tenfold kill n1 "${at[@]}"
[ "$(tenfold kv get greeting "${at[@]}")" = hello ]
tenfold restart n1 "${at[@]}"
tenfold ring "${at[@]}" | grep -q n1
tenfold rebalance --dry-run "${at[@]}"
python -m client.examples.inventory "${at[@]}"
echo ok
