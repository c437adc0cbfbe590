#include "server/rpc/refusal_writer.h"

#include <nghttp2/nghttp2.h>

#include <utility>

namespace paramo::rpc {
namespace {

// Enough to refuse all calls that a client may have in flight. Further refusals
// go through nghttp2, whose queue the session limits.
constexpr size_t kOutputBytesMax = size_t{1} << 20;
constexpr size_t kKeptBytesMax = size_t{64} << 10;
constexpr uint32_t kWindowUpdateBytes = 1 << 20;
constexpr uint8_t kWholeResponse =
    NGHTTP2_FLAG_END_HEADERS | NGHTTP2_FLAG_END_STREAM;

}  // namespace

bool RefusalWriter::Write(uint32_t stream, const absl::Status& status) {
  if (frame_.empty() || status != status_ ||
      output_.size() >= kOutputBytesMax) {
    next_stream_ = stream;
    next_status_ = status;
    return false;
  }
  const size_t start = output_.size();
  const auto size = static_cast<uint32_t>(frame_.size() - kFrameHeaderBytes);
  output_ += frame_;
  Frame{size, NGHTTP2_HEADERS, kWholeResponse, stream}.Write(&output_[start]);
  return true;
}

void RefusalWriter::ReturnWindow(size_t bytes) {
  removed_bytes_ += bytes;
  if (removed_bytes_ < kWindowUpdateBytes) return;
  const WindowUpdate update =
      MakeWindowUpdate(std::exchange(removed_bytes_, 0));
  output_.append(update.data(), update.size());
}

void RefusalWriter::Produce(std::string& output) {
  output += output_;
  output_.clear();
  if (output_.capacity() > kKeptBytesMax) output_.shrink_to_fit();
}

void RefusalWriter::Observe(absl::string_view sent, bool has_table) {
  // nghttp2 returns one frame at a time, but does not promise that.
  if (sent.size() < kFrameHeaderBytes) return Forget();
  const Frame frame = Frame::Parse(sent);
  const absl::string_view block = sent.substr(kFrameHeaderBytes);
  if (frame.size != block.size()) return Forget();
  if (frame.type != NGHTTP2_HEADERS) return;
  if (has_table && !HasOnlyIndexes(block)) return Forget();
  if (frame.stream == next_stream_ && frame.flags == kWholeResponse) {
    frame_.assign(sent.data(), sent.size());
    status_ = next_status_;
  }
}

}  // namespace paramo::rpc
