topic: Blob storage
summary: Search the nodes' disks for a secret, with and without encryption.
introduction: >
  Access control stops a client, but not someone who has the disk. Encryption at rest does. Each object is encrypted
  with a key of its own, and that key is encrypted with a master key. This is called envelope encryption.
steps:
  - say: Store one file in an ordinary bucket, and another in an encrypted one.
    run: |
      tenfold up --nodes 3 --shards 1 --protocols none
      seq -f 'plain-secret-%g' 10000 > plain.txt
      seq -f 'hidden-secret-%g' 10000 > hidden.txt
      tenfold blob create plain
      tenfold blob create vault --encrypted
      tenfold blob cp plain.txt plain/cards
      tenfold blob cp hidden.txt vault/cards
    quiet: true
  - say: Act as a thief who has the disks, and search them for the content of the ordinary bucket.
    run: grep -rls plain-secret-777 .tenfold | sort || true
    expect: ['(^\.tenfold/.*\n){2}']
    then: Each replica is a readable copy.
  - say: Search for the content of the encrypted bucket.
    run: |
      tenfold blob locate vault/cards
      echo "found in $(grep -rls hidden-secret-777 .tenfold | wc -l) files"
    expect: ['copy +yes +n\d', found in 0 files]
  - say: Replace the master key, and read the object as an authorized client.
    run: |
      tenfold blob locate vault/cards | awk 'NR == 3 { print $2 }'
      tenfold blob rotate-key
      tenfold blob locate vault/cards | awk 'NR == 3 { print $2 }'
      tenfold blob cp vault/cards - | grep -x hidden-secret-777
    expect: ['\A(?P<before>\S+)$', '^(?P<after>\S+)\nhidden-secret-777$']
    require: [before == after]
    then: The data file is the same one. Only the object's small key was encrypted again, so a rotation is cheap.
  - say: Now look for the master key.
    run: find .tenfold -name 'master-keys*'
    expect: [master-keys]
conclusion: >
  Here the master key lies beside the data, so a thief who takes the whole directory has both. Production systems keep
  it in a separate key management service. Encryption in transit is a separate measure: `tenfold up --tls`.
reading: [blobs, access]
