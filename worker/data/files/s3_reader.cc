#include "worker/data/files/s3_reader.h"

#include <algorithm>
#include <atomic>
#include <functional>
#include <future>
#include <iterator>
#include <span>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/blob/s3_client.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/stop_request.h"

namespace paramo {

absl::StatusOr<std::string> S3Reader::Fetch(
    const ObjectRange& range, std::function<bool()> is_cancelled) {
  const auto& [path, file_bytes, begin, end] = range;
  const std::string bytes = absl::StrCat(begin, "-", end - 1);
  auto response =
      client_->Send({.method = "GET",
                     .object = path.substr(path.find('/', sizeof("s3://")) + 1),
                     .headers = {{"range", "bytes=" + bytes}},
                     .is_cancelled = std::move(is_cancelled)});
  if (absl::IsOutOfRange(response.status())) {
    PARAMO_RETURN_IF_ERROR(CheckFileSize(path, file_bytes, begin));
  }
  PARAMO_RETURN_IF_ERROR(response.status());
  const std::string& served = response->headers["content-range"];
  if (uint64_t total = 0;
      absl::SimpleAtoi(served.substr(served.find('/') + 1), &total)) {
    PARAMO_RETURN_IF_ERROR(CheckFileSize(path, file_bytes, total));
  }
  PARAMO_RETURN_IF_ERROR(CheckUnchanged(path, response->headers["etag"]));
  if (response->body.size() != end - begin) {
    return absl::FailedPreconditionError(
        absl::StrCat(path, ": S3 sent ", response->body.size(),
                     " bytes for the range ", bytes));
  }
  return std::move(response->body);
}

// An object of the same size may have replaced the one that was read so far.
absl::Status S3Reader::CheckUnchanged(const std::string& path,
                                      const std::string& etag) {
  MutexLock lock(etags_mu_);
  if (etag.empty() || etags_.try_emplace(path, etag).first->second == etag) {
    return absl::OkStatus();
  }
  return absl::FailedPreconditionError(
      path +
      ": the file has changed; it was replaced by one of the same size. Keep "
      "data files unchanged while a job reads them");
}

// Runs on a thread of its own, for which the destructor waits.
class S3Reader::Request {
 public:
  Request(S3Reader& reader, ObjectRange range)
      : range_(std::move(range)),
        body_(std::async(std::launch::async, [this, &reader] {
          return reader.Fetch(range_,
                              [this] { return is_abandoned_ || StopFlag(); });
        })) {}
  ~Request() { Abandon(); }

  const ObjectRange& range() const { return range_; }
  // Waits for the response.
  const absl::StatusOr<std::string>& body() const { return body_.get(); }
  void Abandon() { is_abandoned_ = true; }

 private:
  const ObjectRange range_;
  std::atomic<bool> is_abandoned_ = false;  // orders no other data
  const std::shared_future<absl::StatusOr<std::string>> body_;
};

S3Reader::S3Reader(std::shared_ptr<S3Client> client)
    : client_(std::move(client)) {}

S3Reader::~S3Reader() { Expect({}); }

std::shared_ptr<S3Reader> S3Reader::Fork() const {
  return std::make_shared<S3Reader>(client_);
}

void S3Reader::Expect(std::deque<ObjectRange> ranges) {
  Window earlier;  // destroyed without the lock
  MutexLock lock(mu_);
  earlier.swap(window_);
  for (const auto& request : earlier) request->Abandon();
  later_ = std::move(ranges);
  FillWindow();
}

bool S3Reader::is_expecting() const {
  MutexLock lock(mu_);
  return !window_.empty();
}

absl::Status S3Reader::Read(ObjectRange range, std::span<char> out) {
  while (!out.empty()) {
    const std::shared_ptr<Request> request = AdvanceTo(range);
    // Another thread may have abandoned the request.
    if (request == nullptr || absl::IsCancelled(request->body().status())) {
      PARAMO_ASSIGN_OR_RETURN(const std::string body,
                              Fetch(range, [] { return StopFlag().load(); }));
      body.copy(out.data(), out.size());
      break;
    }
    PARAMO_RETURN_IF_ERROR(request->body().status());
    const size_t copied = request->body()->copy(
        out.data(), out.size(), range.begin - request->range().begin);
    range.begin += copied;
    out = out.subspan(copied);
  }
  return absl::OkStatus();
}

std::shared_ptr<S3Reader::Request> S3Reader::AdvanceTo(
    const ObjectRange& range) {
  Window passed;  // destroyed without the lock
  MutexLock lock(mu_);
  const auto found = std::ranges::find_if(window_, [&](const auto& request) {
    const ObjectRange& own = request->range();
    return own.begin <= range.begin && range.begin < own.end &&
           own.path == range.path;
  });
  if (found == window_.end()) return nullptr;
  std::move(window_.begin(), found, std::back_inserter(passed));
  window_.erase(window_.begin(), found);
  FillWindow();
  return window_.front();
}

void S3Reader::FillWindow() {
  uint64_t bytes = 0;
  for (const auto& request : window_) {
    bytes += request->range().end - request->range().begin;
  }
  while (!later_.empty() && window_.size() < kRequestsMax) {
    ObjectRange next = later_.front();
    next.end = std::min(next.end, next.begin + kRequestBytesMax);
    bytes += next.end - next.begin;
    if (bytes > kWindowBytesMax) break;
    later_.front().begin = next.end;
    if (next.end == later_.front().end) later_.pop_front();
    if (next.begin == next.end) continue;
    window_.push_back(std::make_shared<Request>(*this, std::move(next)));
  }
}

}  // namespace paramo
