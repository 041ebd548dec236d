"""The verification of request bodies, and real S3 programs against real nodes."""

import asyncio
import filecmp
import hashlib
import os
import shutil
import subprocess
import threading
from asyncio import StreamReader
from base64 import b64encode
from random import Random

import pytest

from tenfold.cluster.formats.aws_signatures import ChunkSigner
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.extensions.s3.protocols.s3 import checksums, hashing
from tenfold.extensions.s3.protocols.s3.errors import S3Error
from tenfold.extensions.s3.protocols.s3.payload import Payload

SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"


# -- bodies as they are sent -------------------------------------------------------------------------------------------


class FakeRequest(StreamReader):
    """The body of a request as it arrives."""

    async def open_body(self):
        return self


async def read_payload(pieces, headers):
    request = FakeRequest()
    request.feed_data(b"".join(pieces))
    request.feed_eof()
    return await Payload(headers, request, SECRET).document()


# The example in AWS's documentation, "Signature calculations for the Authorization header: transferring payload in
# multiple chunks".
CHUNKS = [
    (65536, "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"),
    (1024, "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497"),
    (0, "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9"),
]
SIGNED = {
    "authorization": "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,"
    "SignedHeaders=host,Signature=4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9",
    "x-amz-date": "20130524T000000Z",
    "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
    "x-amz-decoded-content-length": "66560",
}


async def test_a_streamed_body_must_be_complete_with_every_chunk_signed():
    pieces = [
        f"{size:x};chunk-signature={signature}\r\n".encode() + b"a" * size + b"\r\n" for size, signature in CHUNKS
    ]
    assert await read_payload(pieces, SIGNED) == b"a" * 66560
    with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
        await read_payload([pieces[0].replace(b"aaa", b"aab", 1), *pieces[1:]], SIGNED)
    for truncated in (pieces[:2], pieces[:1], [pieces[0][:-9]], []):
        with pytest.raises(S3Error, match="IncompleteBody"):
            await read_payload(truncated, SIGNED)


LARGE = Random(1).randbytes(5 * hashing.BATCH_BYTES + 12345)
LARGE_HEADERS = SIGNED | {"x-amz-decoded-content-length": str(len(LARGE))}


def sign_chunks(data, size=64 * 1024):
    signer = ChunkSigner(SIGNED, SECRET)
    chunks = [*(data[start : start + size] for start in range(0, len(data), size)), b""]
    return [
        b"%x;chunk-signature=%b\r\n%b\r\n"
        % (len(chunk), signer.sign_chunk(hashlib.sha256(chunk).digest()).encode(), chunk)
        for chunk in chunks
    ]


async def test_a_large_body_is_hashed_off_the_event_loop(monkeypatch):
    bytes_on_loop = []

    def watch(owner):
        update = owner.update

        def watched(self, data):
            bytes_on_loop.append(len(data) if threading.current_thread() is loop_thread else 0)
            update(self, data)

        monkeypatch.setattr(owner, "update", watched)

    loop_thread = threading.current_thread()
    watch(checksums.Digests)
    watch(hashing.ChunkVerifier)
    md5 = {"content-md5": b64encode(hashlib.md5(LARGE).digest()).decode()}
    assert await read_payload(sign_chunks(LARGE), LARGE_HEADERS | md5) == LARGE
    assert bytes_on_loop and sum(bytes_on_loop) <= 2 * hashing.INLINE_BYTES_MAX


@pytest.mark.parametrize(("forged", "sent_chunks"), [(0, None), (10, None), (-2, None), (-1, None), (0, 2)])
async def test_a_wrong_signature_is_found_in_any_batch_and_before_a_later_error(forged, sent_chunks):
    chunks = sign_chunks(LARGE)
    size, _, rest = chunks[forged].partition(b"=")
    chunks[forged] = size + b"=" + b"0" * 64 + rest[64:]
    with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
        await read_payload(chunks[:sent_chunks], LARGE_HEADERS)


async def test_a_body_is_not_read_to_its_end_after_a_wrong_signature():
    request = FakeRequest()
    request.feed_data(b"".join(sign_chunks(LARGE)[1:]))
    request.feed_eof()
    payload = Payload(LARGE_HEADERS, request, SECRET)
    with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
        await payload.document()
    assert payload.size <= 2 * hashing.BATCH_BYTES


@pytest.mark.parametrize(
    ("code", "headers"),
    [
        ("IncompleteBody", {"content-length": "6"}),
        ("BadDigest", {"content-md5": "AAAA"}),
        ("BadDigest", {"x-amz-checksum-crc32c": "AAAAAA=="}),
        ("XAmzContentSHA256Mismatch", {"x-amz-content-sha256": "0" * 64}),
    ],
)
async def test_a_body_that_is_not_what_was_claimed_is_refused(code, headers):
    with pytest.raises(S3Error, match=code):
        await read_payload([b"hello"], headers)


# -- programs ----------------------------------------------------------------------------------------------------------

TIMEOUT_S = 100
PROGRAMS = {
    "aws": (
        "s3 mb s3://aws, s3 sync here s3://aws/a, s3 mv s3://aws/a/large s3://aws/b, s3 cp s3://aws/b s3://aws/a/large",
        "s3 sync s3://aws/a aws-there, s3 rm --recursive s3://aws, s3 rb s3://aws",
    ),
    "rclone": (
        "sync here t:rcl/a, check here t:rcl/a, moveto t:rcl/a/large t:rcl/b, copyto t:rcl/b t:rcl/a/large",
        "sync t:rcl/a rclone-there, purge t:rcl",
    ),
    "s3cmd": (
        "mb s3://cmd, sync here/ s3://cmd/a/, mv s3://cmd/a/large s3://cmd/b, cp s3://cmd/b s3://cmd/a/large",
        "sync s3://cmd/a/ s3cmd-there/, rb --recursive --force s3://cmd",
    ),
}


async def run_program(name, step, folder, variables):
    """Run the commands of a program for step 0, before the kill, or step 1, after it."""
    program = f"aws --endpoint-url {variables['AWS_ENDPOINT_URL']}" if name == "aws" else name
    command = " && ".join(f"{program} {arguments}" for arguments in PROGRAMS[name][step].split(", "))
    process = await asyncio.create_subprocess_exec(
        "bash",
        "-c",
        command,
        cwd=folder,
        env=os.environ | variables,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    async with asyncio.timeout(TIMEOUT_S):
        output, _ = await process.communicate()
    assert process.returncode == 0, f"{command}:\n{output.decode()}"


@pytest.mark.extended
async def test_s3_programs_keep_working_after_a_node_dies(tmp_path, monkeypatch):
    """Each program uploads a folder, moves and copies objects, and downloads the folder after a node was killed."""
    installed = {name for name in PROGRAMS if shutil.which(name)}
    (tmp_path / "here" / "ä b").mkdir(parents=True)
    for name, size in (("ä b/c+d&e%41", 9), ("empty", 0), ("some", 40_000), ("large", 20_000_000)):
        (tmp_path / "here" / name).write_bytes(Random(size).randbytes(size))
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)  # rclone refuses to start with it
    async with LocalCluster(nodes=3, protocols=["s3"]) as cluster:
        env = cluster.env() | {"HOME": str(tmp_path), "AWS_EC2_METADATA_DISABLED": "true"}
        host = env["AWS_ENDPOINT_URL"].removeprefix("http://")
        key = env["AWS_ACCESS_KEY_ID"]
        secret = env["AWS_SECRET_ACCESS_KEY"]
        s3cmd_config = {
            "access_key": key,
            "secret_key": secret,
            "host_base": host,
            "host_bucket": host,
            "use_https": "False",
        }
        (tmp_path / ".s3cfg").write_text("\n".join(["[default]", *map(" = ".join, s3cmd_config.items())]))
        rclone_config = {"type": "s3", "provider": "Other", "env_auth": "true", "endpoint": env["AWS_ENDPOINT_URL"]}
        env |= {f"RCLONE_CONFIG_T_{name.upper()}": value for name, value in rclone_config.items()}
        await asyncio.gather(*(run_program(name, 0, tmp_path, env) for name in installed))
        await cluster.kill("n1")
        await asyncio.gather(*(run_program(name, 1, tmp_path, env) for name in installed))
    for name in installed:
        compared = filecmp.dircmp(tmp_path / "here", tmp_path / f"{name}-there")
        assert compared.common and not (compared.left_only or compared.diff_files), name
        assert compared.subdirs["ä b"].common and not compared.subdirs["ä b"].diff_files, name
    if missing := PROGRAMS.keys() - installed:
        pytest.skip(f"{', '.join(missing)}: not installed; the others passed")


@pytest.mark.extended
async def test_mc_mirrors_a_folder_with_its_attributes_in_both_directions(tmp_path):
    options = {"cwd": tmp_path, "text": True, "timeout": TIMEOUT_S, "stdin": subprocess.DEVNULL}
    variables = os.environ | {"MC_CONFIG_DIR": str(tmp_path / "config"), "MC_UPDATE": "off"}

    async def mc(*arguments):
        return await asyncio.to_thread(subprocess.check_output, ["mc", *arguments], env=variables, **options)

    if not shutil.which("mc") or "MinIO" not in await mc("--version"):  # Midnight Commander has the same name.
        pytest.skip("MinIO's mc is not installed; conda-forge has it as minio-client")
    (tmp_path / "here").mkdir()
    sizes = {"ä b+c": 9, "empty": 0, "large": 20_000_000}
    for name, size in sizes.items():
        (tmp_path / "here" / name).write_bytes(Random(size).randbytes(size))
        (tmp_path / "here" / name).chmod(0o640)
        os.utime(tmp_path / "here" / name, (1e9, 1e9))
    async with LocalCluster(nodes=1, protocols=["s3"]) as cluster:
        env = cluster.env()
        await mc("alias", "set", "t", env["AWS_ENDPOINT_URL"], env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"])
        await mc("mb", "t/files")
        for source, target in ("here", "t/files"), ("t/files", "there"):
            assert "large" in await mc("mirror", "-a", source, target)
            assert "large" not in await mc("mirror", "-a", "--overwrite", source, target), "nothing has changed"
    for name in sizes:
        copy = tmp_path / "there" / name
        assert filecmp.cmp(tmp_path / "here" / name, copy, shallow=False)
        assert (copy.stat().st_mode & 0o777, copy.stat().st_mtime) == (0o640, 1e9)
