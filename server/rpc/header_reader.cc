#include "server/rpc/header_reader.h"

#include <nghttp2/nghttp2.h>

#include <algorithm>

#include "common/base/check.h"
#include "server/rpc/frame.h"
#include "server/rpc/grpc_format.h"

namespace paramo::rpc {
namespace {

constexpr size_t kValueBytesMax = 256;  // longer than any method's path

absl::string_view AsText(const uint8_t* bytes, size_t size) {
  return {reinterpret_cast<const char*>(bytes), std::min(size, kValueBytesMax)};
}

}  // namespace

HeaderReader::HeaderReader() {
  PARAMO_CHECK(nghttp2_hd_inflate_new(&inflater_) == 0);
}

HeaderReader::~HeaderReader() { nghttp2_hd_inflate_del(inflater_); }

bool HeaderReader::Read(absl::string_view block) {
  if (!block.empty() && block == repeatable_) return true;
  repeatable_.clear();
  headers_.path.clear();
  headers_.timeout = absl::InfiniteDuration();
  absl::string_view rest = block;
  for (int flags = 0; (flags & NGHTTP2_HD_INFLATE_FINAL) == 0;) {
    nghttp2_nv field;
    const ssize_t used = nghttp2_hd_inflate_hd2(
        inflater_, &field, &flags,
        reinterpret_cast<const uint8_t*>(rest.data()), rest.size(), 1);
    if (used < 0) return false;
    rest.remove_prefix(used);
    if ((flags & NGHTTP2_HD_INFLATE_EMIT) == 0) continue;
    const absl::string_view name = AsText(field.name, field.namelen);
    const absl::string_view value = AsText(field.value, field.valuelen);
    if (name == ":path") headers_.path.assign(value.data(), value.size());
    if (name == "grpc-timeout") headers_.timeout = ParseTimeout(value);
  }
  nghttp2_hd_inflate_end_headers(inflater_);
  if (HasOnlyIndexes(block)) {
    repeatable_.assign(block.data(), block.size());
  }
  return true;
}

}  // namespace paramo::rpc
