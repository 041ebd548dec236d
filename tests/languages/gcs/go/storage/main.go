// Google's storage client with its default options: uploads, reads, preconditions, copies and listings.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"

	"cloud.google.com/go/storage"
	"google.golang.org/api/googleapi"
	"google.golang.org/api/iterator"
	. "quickstart"
)

var ctx = context.Background()

func main() {
	Env("STORAGE_EMULATOR_HOST") // Without it, the client would call Google.
	client := Must(storage.NewClient(ctx))
	bucket := client.Bucket("reports")
	Check(bucket.Create(ctx, "project", nil))
	large := make([]byte, 17<<20) // Above 16 MiB, an upload is resumable.
	Must(rand.Read(large))
	round(bucket, "1", large)
	AwaitKill()
	Expect(true, bytes.Equal(large, read(bucket.Object("1/large"))))
	round(bucket, "2", large)

	Expect("reports", Must(client.Buckets(ctx, "project").Next()).Name)
	var names []string
	for objects := bucket.Objects(ctx, nil); ; {
		object, err := objects.Next()
		if err == iterator.Done {
			break
		}
		names = append(names, Must(object, err).Name)
		Check(bucket.Object(object.Name).Delete(ctx))
	}
	Expect("[1/a b+ü.txt 1/large 1/twice 2/a b+ü.txt 2/large 2/twice]", fmt.Sprint(names))
	Check(bucket.Delete(ctx))
	Done()
}

func round(bucket *storage.BucketHandle, folder string, large []byte) {
	note := bucket.Object(folder + "/a b+ü.txt")
	onlyNew := note.If(storage.Conditions{DoesNotExist: true})
	Check(write(onlyNew, []byte("17 sold")))
	var refusal *googleapi.Error
	Expect(true, errors.As(write(onlyNew, []byte("18 sold")), &refusal) && refusal.Code == 412)
	Expect("17 sold", string(read(note)))
	Expect("sold", string(Must(io.ReadAll(Must(note.NewRangeReader(ctx, 3, 4))))))

	generation := Must(note.Attrs(ctx)).Generation
	Expect("17 sold", string(read(note.Generation(generation))))
	Expect("17 sold", string(read(note.If(storage.Conditions{GenerationMatch: generation}))))
	_, err := note.If(storage.Conditions{GenerationMatch: generation + 1}).NewReader(ctx)
	Expect(true, errors.As(err, &refusal) && refusal.Code == 412)

	metadata := map[string]string{"shop": "north"}
	Expect(metadata, Must(note.Update(ctx, storage.ObjectAttrsToUpdate{Metadata: metadata})).Metadata)
	Expect("north", Must(note.NewRangeReader(ctx, 0, 0)).Metadata()["Shop"]) // It arrives as a header.

	copied := bucket.Object(folder + "/copy")
	Must(copied.CopierFrom(note).Run(ctx))
	twice := bucket.Object(folder + "/twice")
	Must(twice.ComposerFrom(note, copied).Run(ctx))
	Expect("17 sold17 sold", string(read(twice)))
	Check(copied.Delete(ctx))
	_, err = copied.NewReader(ctx)
	Expect(true, errors.Is(err, storage.ErrObjectNotExist))

	Check(write(bucket.Object(folder+"/large"), large))
	Expect(true, bytes.Equal(large, read(bucket.Object(folder+"/large"))))
}

func write(object *storage.ObjectHandle, data []byte) error {
	writer := object.NewWriter(ctx)
	Must(writer.Write(data))
	return writer.Close()
}

func read(object *storage.ObjectHandle) []byte {
	reader := Must(object.NewReader(ctx))
	defer reader.Close()
	return Must(io.ReadAll(reader))
}
