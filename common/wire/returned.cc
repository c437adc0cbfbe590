#include "common/wire/returned.h"

#include <cstring>
#include <memory>
#include <string>
#include <utility>

#include "common/base/status.h"
#include "common/wire/bundle.h"

namespace paramo::wire {
namespace {

using Parts = absl::InlinedVector<PartView, 16>;

absl::StatusOr<Parts> ReturnedParts(const Rope& rope, const SectionView& push) {
  const uint32_t flags = push.header.flags;
  const uint32_t count = flags >> kReturnedCountShift;
  const uint32_t first =
      (flags - ReturnedFlags(0, count)) >> kReturnedFirstShift;
  Parts parts;
  uint32_t index = 0;
  PARAMO_RETURN_IF_ERROR(ForEachEntry(rope, push, [&](const PartView& part) {
    if (index++ >= first && parts.size() < count) parts.push_back(part);
  }));
  if (parts.size() < count) {
    return absl::InvalidArgumentError(
        "a push returns parts that it does not carry; see "
        "docs/formats/wire.md");
  }
  return parts;
}

template <typename T>
void Append(const T& value, std::string& out) {
  out.resize(out.size() + sizeof(value));
  std::memcpy(&out[out.size() - sizeof(value)], &value, sizeof(value));
}

// Appends the key block of a bundle that pulls `parts` as f32.
void AppendKeyBlock(const Rope& rope, const Parts& parts, std::string& out) {
  Append(uint64_t{parts.size()}, out);
  for (const PartView& part : parts) {
    Append(BundleEntry{.table = part.entry.table,
                       .table_version = part.entry.table_version,
                       .keys = part.entry.keys},
           out);
  }
  const size_t begin = parts.front().keys.offset;
  const size_t size = parts.back().keys.offset + parts.back().keys.size - begin;
  out.resize(out.size() + size);
  rope.Copy(begin, size, &out[out.size() - size]);
}

Rope Extended(const Rope& rope, std::string tail) {
  const auto owner =
      std::make_shared<std::pair<Rope, std::string>>(rope, std::move(tail));
  const std::string& bytes = owner->second;
  Rope::Pieces pieces(rope.pieces().begin(), rope.pieces().end());
  pieces.push_back(
      {reinterpret_cast<const uint8_t*>(bytes.data()), bytes.size()});
  Rope extended(std::move(pieces), owner, rope.pinned_bytes() + bytes.size());
  extended.ShareSums(rope);
  return extended;
}

}  // namespace

absl::Status AddReturnedPulls(RequestView& request) {
  std::string blocks;
  for (const SectionView& push : request.push) {
    if (push.header.flags >> kReturnedCountShift == 0) continue;
    PARAMO_ASSIGN_OR_RETURN(const Parts parts,
                            ReturnedParts(request.rope, push));
    SectionView& pull = request.pull.emplace_back();
    SectionHeader& header = pull.header = push.header;
    header.present &= ~(kCrc32c | kPayloadHashLow | kPayloadHashHigh);
    header.seq = 0;
    header.clock = ReturnedClock(push.header);
    header.flags = 0;
    if (parts.size() == 1) {
      header.table = parts[0].entry.table;
      header.table_version = parts[0].entry.table_version;
      header.codec = 0;
      pull.keys = parts[0].keys;
    } else {
      const size_t begin = blocks.size();
      AppendKeyBlock(request.rope, parts, blocks);
      pull.keys = {request.rope.size() + begin, blocks.size() - begin};
    }
  }
  if (!blocks.empty()) request.rope = Extended(request.rope, std::move(blocks));
  return absl::OkStatus();
}

}  // namespace paramo::wire
