#include "common/blob/blob_store.h"

#include <algorithm>
#include <filesystem>
#include <span>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/blob/directory_store.h"
#include "common/blob/s3_store.h"
#include "common/config/value.h"

namespace paramo {
namespace {

constexpr absl::string_view kS3Scheme = "s3://";
constexpr size_t kUrlBytesMax = 800;  // S3 keys are limited to 1,024 bytes

bool IsKeyComponent(absl::string_view text) {
  return !text.empty() && text.front() != '.' &&
         std::all_of(text.begin(), text.end(), [](char c) {
           return absl::ascii_isalnum(c) || c == '.' || c == '_' || c == '-';
         });
}

absl::StatusOr<std::string> NormalizeS3(absl::string_view rest) {
  // The URL is not echoed because it may contain a password.
  if (!IsKeyComponent(rest.substr(0, rest.find('/'))) ||
      absl::StrContains(rest, '?')) {
    return absl::InvalidArgumentError(
        "an S3 store is written s3://BUCKET/PREFIX; set the endpoint with "
        "AWS_ENDPOINT_URL and the credentials with AWS_ACCESS_KEY_ID and "
        "AWS_SECRET_ACCESS_KEY");
  }
  const std::vector<absl::string_view> parts =
      absl::StrSplit(rest, '/', absl::SkipEmpty());
  if (absl::EndsWith(parts.front(), "--x-s3")) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the bucket ", parts.front(),
        " is a directory bucket of S3 Express One Zone, whose zonal endpoints "
        "and sessions Paramo does not support; use a general purpose bucket"));
  }
  for (absl::string_view part : parts) {
    if (part == "." || part == "..") {
      return absl::InvalidArgumentError(
          "an S3 prefix must not contain `.` or `..` as a component");
    }
  }
  return absl::StrCat(kS3Scheme, absl::StrJoin(parts, "/"));
}

}  // namespace

absl::StatusOr<std::vector<BlobInfo>> BlobStore::List(
    const std::string& folder) {
  PARAMO_ASSIGN_OR_RETURN(std::vector<BlobInfo> blobs, ListAll(folder));
  std::erase_if(
      blobs, [](const BlobInfo& blob) { return !CheckBlobKey(blob.key).ok(); });
  return blobs;
}

absl::Status BlobStore::Put(const std::string& key, absl::string_view bytes) {
  return RetryBlobConflicts([&]() -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(auto writer, Create(key));
    PARAMO_RETURN_IF_ERROR(writer->Append(bytes));
    return writer->Commit();
  });
}

absl::Status RetryBlobConflicts(absl::FunctionRef<absl::Status()> write) {
  constexpr int kUploadsMax = 4;
  absl::Status status;
  for (int upload = 0; upload < kUploadsMax; ++upload) {
    status = write();
    if (!absl::IsAborted(status)) return status;
  }
  return absl::UnavailableError(status.message());
}

absl::StatusOr<std::string> BlobStore::Get(const std::string& key,
                                           uint64_t bytes_max) {
  PARAMO_ASSIGN_OR_RETURN(const uint64_t size, Size(key));
  if (size > bytes_max) {
    return absl::DataLossError(absl::StrCat(
        UrlOf(key), " has ", size, " bytes; the limit is ", bytes_max));
  }
  std::string bytes(size, '\0');
  PARAMO_RETURN_IF_ERROR(Read(key, 0, std::span(bytes)));
  return bytes;
}

absl::Status BlobStore::CheckConditionalWrites(const std::string& probe) {
  // A file system that cannot meet the condition fails the write itself.
  if (!absl::StartsWith(url(), kS3Scheme)) return absl::OkStatus();
  for (int write = 0; write < 2; ++write) {
    absl::Status written = Put(probe, "");
    if (absl::IsAlreadyExists(written)) return absl::OkStatus();
    if (!written.ok()) return written;
  }
  Delete(probe).IgnoreError();
  return absl::FailedPreconditionError(absl::StrCat(
      "the service of ", url(),
      " ignores conditional writes (If-None-Match), so concurrent changes "
      "could overwrite each other; use a store that supports them, such as "
      "Amazon S3, MinIO or a shared directory"));
}

std::string BlobStore::UrlOf(absl::string_view key) const {
  return absl::StrCat(url(), "/", key);
}

absl::Status CheckBlobKey(absl::string_view key) {
  for (absl::string_view component : absl::StrSplit(key, '/')) {
    if (!IsKeyComponent(component)) {
      return absl::InvalidArgumentError(
          absl::StrCat("invalid blob key `", Printable(key, 80), "`"));
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<std::string> NormalizeStoreUrl(absl::string_view url) {
  if (url.empty() || url.size() > kUrlBytesMax || !CheckText(url).ok()) {
    return absl::InvalidArgumentError(absl::StrCat(
        "a store must be a directory or s3://BUCKET/PREFIX, written in 1 to ",
        kUrlBytesMax, " bytes of printable text"));
  }
  if (absl::StartsWithIgnoreCase(url, kS3Scheme)) {
    return NormalizeS3(url.substr(kS3Scheme.size()));
  }
  if (absl::StartsWith(url, "file:///")) absl::ConsumePrefix(&url, "file://");
  // These would otherwise create a directory named "s3:" or "~".
  const absl::string_view first = url.substr(0, url.find('/'));
  if (absl::EndsWith(first, ":") || first == "~") {
    return absl::InvalidArgumentError(
        absl::StrCat("unsupported store `", first,
                     "...`; use a full directory path, file:///PATH or "
                     "s3://BUCKET/PREFIX"));
  }
  std::error_code error;
  std::string path =
      std::filesystem::absolute(std::string(url), error).lexically_normal();
  if (error) return ErrnoStatus(error.value(), "cannot resolve the store path");
  if (path.size() > 1 && path.back() == '/') path.pop_back();
  return path;
}

absl::StatusOr<std::unique_ptr<BlobStore>> OpenBlobStore(
    absl::string_view url) {
  PARAMO_ASSIGN_OR_RETURN(const std::string normal, NormalizeStoreUrl(url));
  absl::string_view rest = normal;
  if (!absl::ConsumePrefix(&rest, kS3Scheme)) return MakeDirectoryStore(normal);
  const std::pair<std::string, std::string> parts =
      absl::StrSplit(rest, absl::MaxSplits('/', 1));
  PARAMO_ASSIGN_OR_RETURN(const S3Settings settings,
                          LoadS3Settings(ProcessVariable));
  return MakeS3Store(settings, /*bucket=*/parts.first, /*prefix=*/parts.second);
}

}  // namespace paramo
