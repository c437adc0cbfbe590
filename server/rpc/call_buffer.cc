#include "server/rpc/call_buffer.h"

#include <utility>

namespace paramo::rpc {
namespace {

constexpr absl::Duration kBufferingTime = absl::Milliseconds(500);
// The work of a larger request outweighs the cache misses of its state.
constexpr size_t kBufferedRequestBytesMax = 512;
constexpr size_t kBufferedBytesMax = size_t{256} << 10;
constexpr size_t kIdleBytesMax = size_t{8} << 10;

}  // namespace

void CallBuffer::Offer(const CallHead& head, absl::string_view request,
                       absl::Duration now) {
  may_newest_wait_ = MayWait(head, request, now);
  was_last_screened_ = head.is_screened;
  if (calls_.empty() && !may_newest_wait_) return;
  if (popped_ > bytes_.size() / 2) bytes_.erase(0, std::exchange(popped_, 0));
  calls_.push_back({head, now});
  ++total_;
}

bool CallBuffer::MayWait(const CallHead& head, absl::string_view request,
                         absl::Duration now) const {
  if (now >= refused_at_ + kBufferingTime || head.method == nullptr ||
      !head.method->second.may_be_buffered) {
    return false;
  }
  // The end of a read often splits one call, which should not flush the others.
  if (!head.is_screened) return !calls_.empty() && was_last_screened_;
  return head.verdict.ok() && request.size() <= kBufferedRequestBytesMax &&
         !head.method->second.HasPriority(request);
}

void CallBuffer::Append(absl::string_view bytes) {
  bytes_.append(bytes.data(), bytes.size());
  calls_.back().bytes += bytes.size();
}

absl::string_view CallBuffer::Pop(absl::Duration now, CallHead& head) {
  Entry& oldest = calls_.front();
  head = std::move(oldest.head);
  head.buffered_for = now - oldest.added_at;
  const absl::string_view bytes(&bytes_[popped_], oldest.bytes);
  popped_ += bytes.size();
  calls_.pop_front();
  --total_;
  return bytes;
}

bool CallBuffer::MustFlush() const {
  return !may_newest_wait_ || bytes_.size() - popped_ > kBufferedBytesMax;
}

void CallBuffer::Trim() {
  if (!calls_.empty() || bytes_.capacity() <= kIdleBytesMax) return;
  std::string().swap(bytes_);
  popped_ = 0;
}

}  // namespace paramo::rpc
