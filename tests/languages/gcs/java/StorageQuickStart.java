import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.cloud.NoCredentials;
import com.google.cloud.storage.BlobId;
import com.google.cloud.storage.BlobInfo;
import com.google.cloud.storage.BucketInfo;
import com.google.cloud.storage.Storage;
import com.google.cloud.storage.StorageException;
import com.google.cloud.storage.StorageOptions;
import java.io.ByteArrayInputStream;
import java.nio.channels.Channels;
import java.nio.file.Files;
import java.util.List;
import java.util.Map;
import java.util.Random;

/** Google's storage client with its default options: uploads, reads, preconditions, copies, listings and a batch. */
public class StorageQuickStart {
    static final String BUCKET = "reports";

    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            // With a project and without credentials, the client does not look for a metadata server.
            var storage = StorageOptions.newBuilder()
                    .setHost(QuickStart.env("STORAGE_EMULATOR_HOST"))
                    .setProjectId("project")
                    .setCredentials(NoCredentials.getInstance())
                    .build()
                    .getService();
            storage.create(BucketInfo.of(BUCKET));
            var large = new byte[17 << 20]; // This is more than one chunk of a resumable upload.
            new Random(1).nextBytes(large);
            round(storage, "1", large);
            QuickStart.awaitKill();
            QuickStart.expect(large, storage.readAllBytes(BUCKET, "1/large"));
            round(storage, "2", large);

            QuickStart.expect(List.of(BUCKET), storage.list().streamAll().map(BucketInfo::getName).toList());
            var ids = storage.list(BUCKET, Storage.BlobListOption.pageSize(3)).streamAll().map(BlobInfo::getBlobId).toList();
            QuickStart.expect(
                    "[1/a b+ü.txt, 1/file, 1/large, 1/twice, 2/a b+ü.txt, 2/file, 2/large, 2/twice]",
                    ids.stream().map(BlobId::getName).toList().toString());
            QuickStart.expect(List.of(true), storage.delete(ids).stream().distinct().toList());
            QuickStart.expect(true, storage.delete(BUCKET));
        });
    }

    static void round(Storage storage, String folder, byte[] large) throws Exception {
        var info = BlobInfo.newBuilder(BUCKET, folder + "/a b+ü.txt").setContentType("text/plain").build();
        var onlyNew = Storage.BlobTargetOption.doesNotExist();
        var note = storage.create(info, "17 sold".getBytes(UTF_8), onlyNew);
        var refusal = QuickStart.expectError(StorageException.class, () -> storage.create(info, new byte[1], onlyNew));
        QuickStart.expect(412, refusal.getCode());
        QuickStart.expect("17 sold", new String(note.getContent(), UTF_8));
        try (var reader = note.reader()) {
            reader.seek(3);
            QuickStart.expect("sold", new String(Channels.newInputStream(reader).readAllBytes(), UTF_8));
        }
        var metadata = Map.of("shop", "north");
        note.toBuilder().setMetadata(metadata).build().update();
        QuickStart.expect(metadata, storage.get(info.getBlobId()).getMetadata());

        var copy = note.copyTo(BUCKET, folder + "/copy").getResult();
        var sources = List.of(note.getName(), copy.getName());
        var twice = storage.compose(Storage.ComposeRequest.of(BUCKET, sources, folder + "/twice"));
        QuickStart.expect("17 sold17 sold", new String(twice.getContent(), UTF_8));
        QuickStart.expect(true, copy.delete());
        QuickStart.expect(null, storage.get(BUCKET, copy.getName()));

        var streamed = BlobInfo.newBuilder(BUCKET, folder + "/large").build();
        QuickStart.expect(large, storage.createFrom(streamed, new ByteArrayInputStream(large)).getContent());
        var file = Files.writeString(Files.createTempFile("report", ""), "from a file");
        var uploaded = storage.createFrom(BlobInfo.newBuilder(BUCKET, folder + "/file").build(), file);
        Files.delete(file);
        QuickStart.expect("from a file", new String(uploaded.getContent(), UTF_8));
    }
}
