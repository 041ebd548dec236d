topic: Blob storage
summary: Interrupt a large upload, and resume it with only the missing parts.
introduction: >
  If a large upload is one request, a failure near its end wastes everything. A multipart upload sends the file in
  parts, which are stored separately. A last request joins them into the object.
steps:
  - say: Create a large file, and a program that uploads it and can crash on purpose.
    run: |
      tenfold up --nodes 1 --shards 1 --protocols none
      tenfold blob create videos
      head -c 128M /dev/urandom > film
      cat > upload.py <<'END'
      import os
      import sys

      from tenfold import SyncClient


      def report(done, total):
          print(done >> 20, "of", total >> 20, "MiB are stored")
          if "--crash" in sys.argv and done >= total / 4:
              os._exit(1)


      with SyncClient.from_directory(deadline_s=60) as client:
          client.blob.upload_file("film", "videos", "film", progress=report)
      END
    quiet: true
  - say: Upload a file of 128 MiB, in parts of 16 MiB. The program crashes after a quarter.
    run: python upload.py --crash
    fails: true
    expect: ['^(?P<done>\d+) of 128 MiB are stored\n\Z']
    require: [done < 128]
  - say: Is there now a quarter of a film?
    run: tenfold blob stat videos/film
    fails: true
    expect: [does not exist]
    then: No. An object appears as a whole or not at all, so no reader ever gets a truncated file.
  - say: Note the parts that are already on disk, and run the upload again.
    run: |
      find .tenfold -type f -size +15M -printf '%f\n' > before.txt
      python upload.py > /dev/null
      tenfold blob locate videos/film | tee parts.txt
      echo "$(grep -cFf before.txt parts.txt) parts were kept"
      tenfold blob cp videos/film - | cmp - film && echo identical
    expect: ['^(?P<kept>\d+) parts were kept', '^identical', '^ +8 ']
    require: [kept >= 2, kept < 8]
conclusion: >
  The finished object reuses <<kept>> of its 8 parts from the first try. The client listed the stored parts, compared
  their checksums with the file, and sent the rest. Parts of abandoned uploads take space until a rule deletes them:
  see `tenfold blob expire --unfinished`.
reading: [blobs, internals/blobs]
