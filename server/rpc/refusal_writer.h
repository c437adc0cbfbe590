// Writes refusals by copying one that nghttp2 has compressed, usually to 13
// bytes. The copy is valid until HPACK's table changes.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "server/rpc/frame.h"

namespace paramo::rpc {

// Threads: one.
class RefusalWriter {
 public:
  // Returns false if nghttp2 must refuse this call instead.
  bool Write(uint32_t stream, const absl::Status& status);
  // Returns bytes that nghttp2 has not seen to the client's window.
  void ReturnWindow(size_t bytes);
  // Appends whole frames. They must precede nghttp2's next ones.
  void Produce(std::string& output);

  // Must see all that nghttp2 returns for sending. `has_table` says whether
  // HPACK's table has entries afterwards.
  void Observe(absl::string_view sent, bool has_table);
  void Forget() { frame_.clear(); }

 private:
  std::string frame_;  // empty if there is none to copy
  absl::Status status_;
  // The last call that was left to nghttp2.
  uint32_t next_stream_ = 0;
  absl::Status next_status_;

  std::string output_;
  uint32_t removed_bytes_ = 0;  // not yet returned to the client's window
};

}  // namespace paramo::rpc
