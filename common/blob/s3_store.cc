#include "common/blob/s3_store.h"

#include <algorithm>
#include <pugixml.hpp>
#include <span>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/blob/s3_client.h"
#include "common/blob/s3_upload.h"

namespace paramo {
namespace {

// S3 requires at least 5 MiB per part and allows 10,000 parts.
constexpr size_t kPartBytes = 8 << 20;
constexpr char kWriterHeader[] = "x-amz-meta-writer";
constexpr std::pair kIfAbsent = {"if-none-match", "*"};

absl::Status UnexpectedResponse(absl::string_view operation) {
  return absl::FailedPreconditionError(
      absl::StrCat("unexpected response to ", operation,
                   "; check that AWS_ENDPOINT_URL is an S3 API endpoint"));
}

S3Request AbortUpload(const std::string& object, const std::string& upload) {
  return {
      .method = "DELETE", .object = object, .query = {{"uploadId", upload}}};
}

// Uses one PUT for a blob of up to one part and a multipart upload otherwise.
class S3Writer final : public BlobWriter {
 public:
  S3Writer(S3Client& client, std::string object, HttpHeaders condition)
      : client_(client),
        object_(std::move(object)),
        condition_(std::move(condition)) {}

  ~S3Writer() override {
    // If this fails, DiscardUncommitted removes the upload later.
    if (!upload_.empty()) {
      client_.SendOnce(AbortUpload(object_, upload_)).IgnoreError();
    }
  }

  absl::Status Append(absl::string_view bytes) override {
    while (!bytes.empty()) {
      if (part_.size() == kPartBytes) PARAMO_RETURN_IF_ERROR(UploadPart());
      const size_t count = std::min(bytes.size(), kPartBytes - part_.size());
      part_.append(bytes.data(), count);
      bytes.remove_prefix(count);
    }
    return absl::OkStatus();
  }

  absl::Status Commit() override {
    absl::Status status = upload_.empty() ? PutWhole() : CompleteUpload();
    // The retry of a request whose response was lost finds its own object.
    const bool conflicts = absl::IsAborted(status);
    if (conflicts || absl::IsAlreadyExists(status) ||
        absl::IsNotFound(status)) {
      auto head = client_.Send({.method = "HEAD", .object = object_});
      if (conflicts && absl::IsNotFound(head.status())) return status;
      PARAMO_RETURN_IF_ERROR(head.status());
      if (head->headers[kWriterHeader] == id_) status = absl::OkStatus();
    }
    if (status.ok()) upload_.clear();
    return status;
  }

  absl::Status StartUpload() {
    const S3Request request = {.method = "POST",
                               .object = object_,
                               .query = {{"uploads", ""}},
                               .headers = {{kWriterHeader, id_}}};
    PARAMO_ASSIGN_OR_RETURN(const S3Response response, client_.Send(request));
    pugi::xml_document document;
    document.load_string(response.body.c_str());
    upload_ = document.document_element().child_value("UploadId");
    return upload_.empty() ? UnexpectedResponse("CreateMultipartUpload")
                           : absl::OkStatus();
  }

 private:
  absl::Status PutWhole() {
    S3Request request = {.method = "PUT",
                         .object = object_,
                         .headers = condition_,
                         .body = part_};
    request.headers[kWriterHeader] = id_;
    return client_.Send(request).status();
  }

  absl::Status UploadPart() {
    if (upload_.empty()) PARAMO_RETURN_IF_ERROR(StartUpload());
    const std::string number = absl::StrCat(++part_count_);
    const S3Request request = {
        .method = "PUT",
        .object = object_,
        .query = {{"partNumber", number}, {"uploadId", upload_}},
        .body = part_};
    PARAMO_ASSIGN_OR_RETURN(S3Response response, client_.Send(request));
    absl::StrAppend(&parts_xml_, "<Part><PartNumber>", number,
                    "</PartNumber><ETag>", response.headers["etag"],
                    "</ETag></Part>");
    part_.clear();
    return absl::OkStatus();
  }

  absl::Status CompleteUpload() {
    PARAMO_RETURN_IF_ERROR(UploadPart());
    const std::string body = absl::StrCat(
        "<CompleteMultipartUpload>", parts_xml_, "</CompleteMultipartUpload>");
    const S3Request request = {.method = "POST",
                               .object = object_,
                               .query = {{"uploadId", upload_}},
                               .headers = condition_,
                               .body = body};
    return client_.Send(request).status();
  }

  S3Client& client_;
  const std::string object_;
  const HttpHeaders condition_;  // of the request that creates the object
  const std::string id_ = absl::StrCat(MakeRandomId());
  std::string part_;
  std::string upload_;  // id of the open multipart upload
  int part_count_ = 0;
  std::string parts_xml_;
};

class S3Store final : public BlobStore {
 public:
  S3Store(const S3Settings& settings, const std::string& bucket,
          const std::string& prefix)
      : url_(absl::StrCat("s3://", bucket, prefix.empty() ? "" : "/", prefix)),
        prefix_(prefix.empty() ? "" : prefix + "/"),
        client_(settings, bucket) {}

  const std::string& url() const override { return url_; }

  absl::StatusOr<std::unique_ptr<BlobWriter>> Create(
      const std::string& key) override {
    PARAMO_RETURN_IF_ERROR(CheckBlobKey(key));
    return std::make_unique<S3Writer>(client_, prefix_ + key,
                                      HttpHeaders{kIfAbsent});
  }

  absl::StatusOr<uint64_t> Size(const std::string& key) override {
    PARAMO_ASSIGN_OR_RETURN(S3Response response, Send("HEAD", key));
    uint64_t bytes = 0;
    if (!absl::SimpleAtoi(response.headers["content-length"], &bytes)) {
      return UnexpectedResponse("HeadObject");
    }
    return bytes;
  }

  absl::Status Read(const std::string& key, uint64_t offset,
                    std::span<char> out) override {
    if (out.empty()) return Size(key).status();
    const std::string range =
        absl::StrCat("bytes=", offset, "-", offset + out.size() - 1);
    PARAMO_ASSIGN_OR_RETURN(const S3Response response,
                            Send("GET", key, {{"range", range}}));
    const std::string& body = response.body;
    if (body.size() > out.size()) return UnexpectedResponse("GetObject");
    if (body.size() < out.size()) {
      return absl::OutOfRangeError(absl::StrCat(
          UrlOf(key), " has no data at offset ", offset + body.size()));
    }
    body.copy(out.data(), out.size());
    return absl::OkStatus();
  }

  absl::StatusOr<std::vector<BlobInfo>> ListAll(
      const std::string& folder) override {
    PARAMO_RETURN_IF_ERROR(CheckBlobKey(folder));
    return ListS3Objects(client_, prefix_, folder + "/");
  }

  absl::Status Delete(const std::string& key) override {
    const absl::Status status = Send("DELETE", key).status();
    return absl::IsNotFound(status) ? absl::OkStatus() : status;
  }

  absl::Status DiscardUncommitted(const std::string& folder) override {
    PARAMO_RETURN_IF_ERROR(CheckBlobKey(folder));
    // One page suffices: it holds 1,000 uploads and a writer leaves only one.
    const S3Request request = {
        .method = "GET",
        .query = {{"prefix", prefix_ + folder + "/"}, {"uploads", ""}}};
    PARAMO_ASSIGN_OR_RETURN(const S3Response response, client_.Send(request));
    pugi::xml_document document;
    document.load_string(response.body.c_str());
    for (const auto& upload : document.document_element().children("Upload")) {
      const std::string object = upload.child_value("Key");
      if (!object.starts_with(request.query.at("prefix"))) continue;
      const auto aborted =
          client_.Send(AbortUpload(object, upload.child_value("UploadId")));
      if (!absl::IsNotFound(aborted.status())) {
        PARAMO_RETURN_IF_ERROR(aborted.status());
      }
    }
    return absl::OkStatus();
  }

 private:
  absl::StatusOr<S3Response> Send(const char* method, const std::string& key,
                                  HttpHeaders headers = {}) {
    PARAMO_RETURN_IF_ERROR(CheckBlobKey(key));
    return client_.Send({.method = method,
                         .object = prefix_ + key,
                         .headers = std::move(headers)});
  }

  const std::string url_;
  const std::string prefix_;  // empty, or ends in a slash
  S3Client client_;
};

}  // namespace

std::unique_ptr<BlobStore> MakeS3Store(const S3Settings& settings,
                                       const std::string& bucket,
                                       const std::string& prefix) {
  return std::make_unique<S3Store>(settings, bucket, prefix);
}

std::unique_ptr<BlobWriter> ReplaceS3Object(S3Client& client,
                                            const std::string& object) {
  return std::make_unique<S3Writer>(client, object, HttpHeaders());
}

absl::Status CheckS3Writable(S3Client& client, const std::string& object) {
  return S3Writer(client, object, {}).StartUpload();
}

absl::StatusOr<std::vector<BlobInfo>> ListS3Objects(
    S3Client& client, const std::string& root, const std::string& start,
    const std::function<absl::Status(size_t objects)>& on_page) {
  S3Request request = {.method = "GET",
                       .query = {{"list-type", "2"}, {"prefix", root + start}}};
  std::vector<BlobInfo> blobs;
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(const S3Response page, client.Send(request));
    PARAMO_ASSIGN_OR_RETURN(const std::string token,
                            ParseS3Listing(page.body, root, blobs));
    if (on_page) PARAMO_RETURN_IF_ERROR(on_page(blobs.size()));
    if (token.empty()) break;
    if (std::exchange(request.query["continuation-token"], token) == token) {
      return UnexpectedResponse("ListObjectsV2");
    }
  }
  std::sort(blobs.begin(), blobs.end());
  return blobs;
}

absl::StatusOr<std::string> ParseS3Listing(absl::string_view xml,
                                           absl::string_view prefix,
                                           std::vector<BlobInfo>& blobs) {
  pugi::xml_document document;
  const bool parsed = document.load_buffer(xml.data(), xml.size());
  const pugi::xml_node result = document.child("ListBucketResult");
  const bool truncated = result.child("IsTruncated").text().as_bool();
  const std::string token = result.child_value("NextContinuationToken");
  // An incomplete listing would let garbage collection delete needed chunks.
  if (!parsed || !result || (truncated && token.empty())) {
    return UnexpectedResponse("ListObjectsV2");
  }
  for (const pugi::xml_node& object : result.children("Contents")) {
    absl::string_view key = object.child_value("Key");
    if (absl::ConsumePrefix(&key, prefix)) {
      blobs.push_back({std::string(key),
                       object.child("Size").text().as_ullong(),
                       object.child_value("ETag")});
    }
  }
  return truncated ? token : "";
}

}  // namespace paramo
