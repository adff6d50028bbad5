"""Named objects in a folder or in S3, for the archive.

Promise:    an object appears whole and durable, or not at all. Of two writers that create one name, one succeeds.
Checked by: tests/runtime/archive, tests/cli/test_archive.py
"""

import asyncio
import errno
import os
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from html import unescape
from pathlib import Path
from tempfile import mkstemp
from typing import Final, Protocol, TypeVar

from ropewalk.errors import NotAccepted, Rejected, reason_of, sentence
from ropewalk.extras import missing_extra
from ropewalk.host.folders import make_folder, sync_descriptor, sync_path

T = TypeVar("T")

_S3_URL: Final = re.compile(r"s3://([\w.-]+)((?:/[^/?#\x00-\x1f]+)*)/?(\?versioned=ok)?")
_STAGING: Final = ".staging"
_ABANDONED_S: Final = 3_600

_LASTING_ERRNOS: Final = {errno.EACCES, errno.EPERM, errno.ENOTDIR, errno.EROFS, errno.ENOTSUP, errno.ENOSYS}

_LASTING_S3_ERROR: Final = re.compile(
    r"status code: (?!408|409|429|499)(4..|501)|invalid peer certificate|InvalidCertificate"
)
_PASSING_S3_CODES: Final = {"RequestTimeout", "IncompleteBody", "BadDigest", "Throttling", "IDPCommunicationError"}
"""Errors of S3 and of its token service that have status 400, although a retry can succeed."""
_REGION_CODES: Final = {"AuthorizationHeaderMalformed", "IllegalLocationConstraintException", "InvalidRegion"}
_CHECKSUM_CODES: Final = {"InvalidRequest", "MissingContentMD5"}


class BucketUnusable(Rejected):
    """An error that lasts until somebody changes a setting or a right. `code` is S3's name for it, if it has one."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class Bucket(Protocol):
    """A store of objects. Its methods raise NotAccepted during an outage, and BucketUnusable for wrong settings."""

    where: str

    async def get(self, name: str) -> bytes | None:
        """Return an object, or None if it is missing."""
        ...

    async def put(self, name: str, content: bytes, *, replaces: bool = False) -> bool:
        """Store an object. Without `replaces`, return False if it exists."""
        ...

    async def names(self, prefix: str) -> list[str]:
        """Return the sorted names of the objects and folders directly in the folder `prefix`."""
        ...

    async def delete(self, names: Sequence[str]) -> None:
        """Delete these objects, if they exist."""
        ...

    async def keeps_deleted(self, probe: str) -> bool:
        """Return True if deleted objects stay as versions, against the user's wish. `probe` is an unused name."""
        ...


def open_bucket(where: str) -> Bucket:
    """Return the bucket at a folder's path or at s3://BUCKET/PREFIX, without reaching it yet."""
    if match := _S3_URL.fullmatch(where):
        return S3Bucket(match[1], match[2].lstrip("/"), may_keep_versions=bool(match[3]))
    if not where.strip() or re.match(r"\w[\w+]+:", where):
        # Not quoted, since it may hold a secret key.
        raise Rejected(
            "Invalid archive. Use a folder, or s3://BUCKET/PREFIX with the settings in AWS_ACCESS_KEY_ID, "
            "AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL."
        )
    return FolderBucket(Path(where).expanduser())


class FolderBucket:
    """A `Bucket` in a private folder, on a file system that has hard links."""

    def __init__(self, folder: Path) -> None:
        self.where, self.folder = str(folder), folder.absolute()
        self._is_prepared = False

    async def get(self, name: str) -> bytes | None:
        """Return a file's content, or None if it is missing."""

        def read() -> bytes | None:
            with suppress(FileNotFoundError):
                return (self.folder / name).read_bytes()
            return None

        return await self._run(read)

    async def put(self, name: str, content: bytes, *, replaces: bool = False) -> bool:
        """Write and sync a file. Without `replaces`, return False if it exists."""
        return await self._run(lambda: self._write(self.folder / name, content, replaces=replaces))

    async def names(self, prefix: str) -> list[str]:
        """Return the sorted names in a subfolder, without hidden ones."""

        def listed() -> list[str]:
            with suppress(FileNotFoundError):
                return sorted(each.name for each in (self.folder / prefix).iterdir() if each.name[0] != ".")
            return []

        return await self._run(listed)

    async def delete(self, names: Sequence[str]) -> None:
        """Delete files, and the subfolders that become empty."""

        def remove() -> None:
            for name in names:
                (self.folder / name).unlink(missing_ok=True)
            for parent in sorted({each for name in names for each in Path(name).parents[:-1]}, reverse=True):
                with suppress(OSError):
                    (self.folder / parent).rmdir()

        await self._run(remove)

    async def keeps_deleted(self, probe: str) -> bool:
        """Return False, since a folder has no versions."""
        del probe
        return False

    def _write(self, path: Path, content: bytes, *, replaces: bool) -> bool:
        staging = self.folder / _STAGING
        if not self._is_prepared:
            make_folder(staging)
            for each in staging.iterdir():
                with suppress(FileNotFoundError):
                    if each.stat().st_mtime < time.time() - _ABANDONED_S:
                        each.unlink()
            self._is_prepared = True
        descriptor, staged = mkstemp(dir=staging)
        try:
            with os.fdopen(descriptor, "wb") as file:
                file.write(content)
                file.flush()
                sync_descriptor(descriptor)
            if not path.parent.is_dir():
                make_folder(path.parent)
            try:
                (os.replace if replaces else os.link)(staged, path)
            except FileExistsError:
                return False
        finally:
            Path(staged).unlink(missing_ok=True)
        sync_path(path.parent)
        return True

    async def _run(self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.to_thread(work)
        except OSError as error:
            self._is_prepared = False
            kind = BucketUnusable if error.errno in _LASTING_ERRNOS else NotAccepted
            raise kind(f"Can't use {self.where}: {sentence(reason_of(error))}") from error


class S3Bucket:
    """A `Bucket` in S3 or a compatible store, configured by the AWS_ environment variables."""

    def __init__(self, bucket: str, prefix: str, *, may_keep_versions: bool = False) -> None:
        try:
            from obstore.store import S3Store
        except ModuleNotFoundError as error:
            raise Rejected(missing_extra(error) or str(error)) from error
        self.where = f"s3://{bucket}/{prefix}".rstrip("/")
        self._may_keep_versions, self._has_versions, self._sends_checksums = may_keep_versions, False, False
        self._connect = partial(
            S3Store,
            bucket,
            prefix=prefix or None,
            # Only an endpoint that says http:// is unencrypted.
            client_options={"allow_http": True, "timeout": timedelta(seconds=60)},
            retry_config={"max_retries": 3, "retry_timeout": timedelta(seconds=20)},
        )
        with self._translating_errors("reach", Rejected):
            self._store = self._connect()

    async def get(self, name: str) -> bytes | None:
        """Download an object, or return None if it is missing."""
        with self._translating_errors("get"), suppress(FileNotFoundError):
            return bytes(await (await self._store.get_async(name)).bytes_async())
        return None

    async def put(self, name: str, content: bytes, *, replaces: bool = False) -> bool:
        """Upload an object. Without `replaces`, return False if it exists."""
        from obstore.exceptions import AlreadyExistsError

        has_checksum = self._sends_checksums
        try:
            with self._translating_errors("put"), suppress(AlreadyExistsError):
                stored = await self._store.put_async(
                    name, content, mode="overwrite" if replaces else "create", use_multipart=False
                )
                self._has_versions = stored["version"] not in (None, "", "null")
                return True
        except BucketUnusable as error:
            if has_checksum or error.code not in _CHECKSUM_CODES:
                raise
            # Object Lock demands a checksum header, which not all other stores accept.
            self._store, self._sends_checksums = self._connect(checksum_algorithm="SHA256"), True
            return await self.put(name, content, replaces=replaces)
        return False

    async def names(self, prefix: str) -> list[str]:
        """Return the sorted names of the objects and common prefixes under `prefix`."""
        with self._translating_errors("list"):
            listed = await self._store.list_with_delimiter_async(prefix or None)
        paths = [*listed["common_prefixes"], *(each["path"] for each in listed["objects"])]
        return sorted(path.rpartition("/")[2] for path in paths if path != prefix)

    async def delete(self, names: Sequence[str]) -> None:
        """Delete objects in bulk."""
        if names:
            with self._translating_errors("delete"):
                await self._store.delete_async(list(names))

    async def keeps_deleted(self, probe: str) -> bool:
        """Return True if uploads get versions, unless a deleted version proves to be gone."""
        if self._may_keep_versions or not self._has_versions:
            return False
        with self._translating_errors("put"):
            version = (await self._store.put_async(probe, b"probe", use_multipart=False))["version"]
        await self.delete([probe])
        # Reading a version is a right of its own, which the archive doesn't need.
        with suppress(BucketUnusable), self._translating_errors("get"):
            try:
                await self._store.get_async(probe, options={"version": version})
            except FileNotFoundError:
                return False
        return True

    @contextmanager
    def _translating_errors(self, action: str, kind: type[NotAccepted | Rejected] = NotAccepted) -> Iterator[None]:
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise _s3_error(str(error), self.where, action, kind) from error


def _s3_error(text: str, where: str, action: str, otherwise: type[NotAccepted | Rejected]) -> NotAccepted | Rejected:
    """Classify an error of the client, which gives S3's status and code only in its text."""
    code = match[1] if (match := re.search(r"(?:<Code>|\(code: )(\w+)", text)) else ""
    message = re.search(r"<Message>([^<]+)", text)
    reason = " ".join((f"{code}: {unescape(message[1])}" if message else text.partition("Debug source")[0]).split())
    problem = f"Can't {action} objects in {where}: {sentence(reason[:400])}"
    if "No CA certificates" in text:
        return BucketUnusable(f"Can't use {where}: there are no CA certificates. Install them, or set SSL_CERT_FILE.")
    if code == "NoSuchBucket":
        return BucketUnusable(f"The bucket of {where} does not exist.", code)
    if code in _REGION_CODES or "redirect without LOCATION" in text:
        return BucketUnusable(f"{problem} Set AWS_REGION to the bucket's region.", code)
    if code in ("AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch"):
        return BucketUnusable(
            f"{where} refuses these credentials ({code}). Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and "
            f"their right to {action} objects.",
            code,
        )
    if _LASTING_S3_ERROR.search(text) and code not in _PASSING_S3_CODES:
        return BucketUnusable(problem, code)
    return otherwise(problem)
