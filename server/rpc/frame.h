// The parts of HTTP/2's wire format that are handled outside nghttp2.
#pragma once

#include <arpa/inet.h>

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>

#include "absl/strings/string_view.h"

namespace paramo::rpc {

inline constexpr size_t kFrameHeaderBytes = 9;

inline uint32_t LoadBigEndian(const char* bytes) {
  uint32_t value = 0;
  std::memcpy(&value, bytes, sizeof value);
  return ntohl(value);
}

inline void StoreBigEndian(uint32_t value, char* bytes) {
  value = htonl(value);
  std::memcpy(bytes, &value, sizeof value);
}

// Each `header` has at least kFrameHeaderBytes.
struct Frame {
  static Frame Parse(absl::string_view header) {
    return {LoadBigEndian(header.data()) >> 8, static_cast<uint8_t>(header[3]),
            static_cast<uint8_t>(header[4]),
            LoadBigEndian(&header[5]) & INT32_MAX};
  }

  void Write(char* header) const {
    StoreBigEndian(size << 8 | type, header);
    header[4] = static_cast<char>(flags);
    StoreBigEndian(stream, header + 5);
  }

  uint32_t size = 0;
  uint8_t type = 0;
  uint8_t flags = 0;
  uint32_t stream = 0;
};

using WindowUpdate = std::array<char, kFrameHeaderBytes + sizeof(uint32_t)>;

// Enlarges the window of the whole connection.
inline WindowUpdate MakeWindowUpdate(uint32_t bytes) {
  constexpr uint8_t kType = 8;
  WindowUpdate update;
  Frame{sizeof bytes, kType}.Write(update.data());
  StoreBigEndian(bytes, &update[kFrameHeaderBytes]);
  return update;
}

// Such a header block only names entries of HPACK's table, and changes nothing.
inline bool HasOnlyIndexes(absl::string_view block) {
  return std::ranges::all_of(
      block, [](unsigned char byte) { return byte > 0x80 && byte < 0xff; });
}

}  // namespace paramo::rpc
