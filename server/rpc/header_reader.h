// Decompresses the request headers of one connection.
#pragma once

#include <string>

#include "absl/strings/string_view.h"
#include "absl/time/time.h"

struct nghttp2_hd_inflater;

namespace paramo::rpc {

// Only these two headers are used, so the others are not validated.
struct Headers {
  std::string path;
  absl::Duration timeout = absl::InfiniteDuration();
};

// It must see every header block, in order. Threads: one.
class HeaderReader {
 public:
  HeaderReader();
  ~HeaderReader();
  HeaderReader(const HeaderReader&) = delete;
  HeaderReader& operator=(const HeaderReader&) = delete;

  // Returns false if `block` is not valid HPACK.
  bool Read(absl::string_view block);
  const Headers& headers() const { return headers_; }

 private:
  nghttp2_hd_inflater* inflater_ = nullptr;
  Headers headers_;
  // The last block, if reading it again would give the same result.
  std::string repeatable_;
};

}  // namespace paramo::rpc
