topic: Blob storage
summary: Let a stranger upload one file, and try to misuse the permission.
needs: [curl]
introduction: >
  Large files should not pass through your application or its database. The application signs a URL that allows one kind of
  request for a short time. The client uploads directly to the blob store, and the database keeps only the object's key.
steps:
  - say: Create a bucket that reports its uploads to a queue.
    run: |
      tenfold up --nodes 1 --shards 1
      tenfold blob create photos
      tenfold queue create uploads
      tenfold blob notify photos --queue uploads
      echo meow > cat.jpg
    quiet: true
  - say: Sign a URL for one upload. curl has no credentials, only this URL.
    run: |
      url=$(tenfold blob presign photos/cat.jpg --method PUT --expires 10m)
      echo "$url" | tr '?&' '\n'
      curl -sS -T cat.jpg -w '%{http_code}\n' "$url"
    expect: [X-Amz-Signature, '^200$']
  - say: The application learns of the upload from a notification, and can now record the key or make a thumbnail.
    run: |
      tenfold queue receive uploads --wait 30 --ack | grep -oE '"(eventName|key|size)": ?[^,}]*'
    expect: [ObjectCreated, cat.jpg]
  - say: Try the same URL for another key, and for a deletion.
    run: |
      curl -sS -T cat.jpg "${url/cat.jpg/dog.jpg}" | grep -oP '(?<=<Code>)\w+'
      curl -sS -X DELETE "$url" | grep -oP '(?<=<Code>)\w+'
    expect: ['\ASignatureDoesNotMatch\nSignatureDoesNotMatch$']
    then: The signature covers the method, the key and the expiry time, so none of them can be changed.
  - say: Downloads work in the same way. Compare a valid URL with one that has expired.
    run: |
      curl -sS "$(tenfold blob presign photos/cat.jpg --expires 10m)"
      url=$(tenfold blob presign photos/cat.jpg --expires 1)
      sleep 3
      curl -sS "$url" | grep -oP '(?<=<Code>)\w+'
    expect: ['^meow$', AccessDenied]
conclusion: >
  Anyone who has a presigned URL can use it, as often as they like, until it expires. Keep that time short.
  `tenfold example photos` is a whole photo service that works this way.
reading: [blobs, buckets]
