topic: Blob storage
summary: Store a file in half the space of three copies, and destroy its fragments.
introduction: >
  Three copies of a file take three times its size. Erasure coding cuts it into k data fragments, and computes m parity
  fragments from them. Any k of the fragments restore the file.
steps:
  - say: Start three nodes. Two shell functions find an object's files, and add up their sizes.
    run: |
      tenfold up --nodes 3 --shards 1 --protocols none
      head -c 4M /dev/urandom > video
      stored() { find .tenfold -name "$1*" -type f -printf '%s\n' | awk '{ sum += $1 } END { print int(sum / 1024), "KiB on disk" }'; }
      file_of() { tenfold blob locate $1 | awk 'NR == 3 { print $2 }' | cut -d. -f1; }
    quiet: true
  - say: Store a file of 4096 KiB as full copies.
    run: |
      tenfold blob create copies > /dev/null
      tenfold blob cp video copies/video > /dev/null 2>&1
    quiet: true
  - run: |
      tenfold blob locate copies/video
      stored $(file_of copies/video)
    repeat: true
    expect: ['copy +no +n1 n2 n3', '(?P<copies>\d+) KiB on disk']
  - say: Store it again with two data fragments and one parity fragment.
    run: |
      tenfold blob create coded --coding 2+1 > /dev/null
      tenfold blob cp video coded/video > /dev/null 2>&1
      tenfold blob locate coded/video | tee fragments.txt
      stored $(file_of coded/video)
    expect: ['parity +no +n\d', '(?P<coded>\d+) KiB on disk']
    require: [coded < 6500, copies > 12000]
    then: That is <<coded>> KiB instead of <<copies>> KiB.
  - say: Kill the node with the first data fragment, and download the file.
    run: |
      tenfold kill $(awk 'NR == 3 { print $5 }' fragments.txt)
      tenfold blob locate coded/video --deadline 30
      tenfold blob cp coded/video - | cmp - video && echo identical
    expect: ['data +no +- +n\d', '^identical']
    then: Half of the data was unreachable. The client computed it from the other half and the parity.
  - say: Now lose a second fragment, as if a disk had failed. The full copies on that disk go too.
    run: |
      node=$(awk 'NR == 4 { print $5 }' fragments.txt)
      find .tenfold -path "*/$node/*" \( -name "$(file_of coded/video)*" -o -name "$(file_of copies/video)*" \) -delete
      tenfold blob cp copies/video - | cmp - video && echo "the last copy is intact"
      tenfold blob cp coded/video - --deadline 3 > /dev/null
    fails: true
    expect: [the last copy is intact, '^error: Unavailable']
conclusion: >
  One fragment is not enough. 2+1 survives one loss, while three copies survive two. Wider codes do better: 4+2 survives
  two losses at 1.5 times the size, but needs six nodes, and a repair must read four fragments.
reading: [blobs, internals/blobs]
