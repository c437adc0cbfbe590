// Reads ranges of the objects in one bucket, and fetches expected ranges ahead.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>

#include "absl/status/statusor.h"
#include "common/base/mutex.h"

namespace paramo {

class S3Client;

struct ObjectRange {
  std::string path;  // s3://BUCKET/KEY
  uint64_t file_bytes = 0;
  uint64_t begin = 0;
  uint64_t end = 0;  // exclusive; at most file_bytes
};

// A request to S3 takes tens of milliseconds however small it is, so a caller
// says in which order it will read, and a window of requests runs ahead of it.
// A wrong expectation costs only time. Threads: any.
class S3Reader {
 public:
  static constexpr size_t kRequestsMax = 16;                       // in flight
  static constexpr uint64_t kRequestBytesMax = uint64_t{8} << 20;  // ahead
  static constexpr uint64_t kWindowBytesMax = 4 * kRequestBytesMax;

  // The locations of the bucket share `client`.
  explicit S3Reader(std::shared_ptr<S3Client> client);
  ~S3Reader();

  // Returns a reader with the same connections, and expectations of its own.
  std::shared_ptr<S3Reader> Fork() const;

  // Replaces what is expected, and abandons the earlier requests. A range is
  // kept until a later one is read.
  void Expect(std::deque<ObjectRange> ranges);
  bool is_expecting() const;

  // Copies `range` to `out`, which has its size. What was not expected takes
  // one request.
  // Errors: FAILED_PRECONDITION if the object has changed; CANCELLED if the
  //         worker is asked to stop; those of BlobStore.
  absl::Status Read(ObjectRange range, std::span<char> out);

 private:
  class Request;
  // A reading thread shares a request with the window.
  using Window = std::deque<std::shared_ptr<Request>>;

  absl::StatusOr<std::string> Fetch(const ObjectRange& range,
                                    std::function<bool()> is_cancelled);
  absl::Status CheckUnchanged(const std::string& path, const std::string& etag);

  // Returns null unless the window has the start of `range`.
  std::shared_ptr<Request> AdvanceTo(const ObjectRange& range);
  void FillWindow() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const std::shared_ptr<S3Client> client_;

  // The threads of the requests take this lock, and never mu_.
  Mutex etags_mu_;
  std::map<std::string, std::string> etags_ ABSL_GUARDED_BY(etags_mu_);

  mutable Mutex mu_;
  Window window_ ABSL_GUARDED_BY(mu_);
  std::deque<ObjectRange> later_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
