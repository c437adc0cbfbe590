#include "client/core/wire_request.h"

#include <algorithm>
#include <cstring>
#include <optional>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "common/mem/prefetch.h"
#include "common/wire/request.h"

namespace paramo::client {
namespace {

using wire::Reason;

// Rows travel in another order than they lie in the caller's memory, so each is
// asked for this many before it is needed.
constexpr uint32_t kRowsAhead = 8;

// Prefetches as many rows as key `u` has. It looks past the end of a section,
// which may hold only a few keys, because the next one continues there.
[[gnu::always_inline]] inline void PrefetchAhead(const Split& split, uint32_t u,
                                                 const float* rows,
                                                 size_t dim) {
  const std::span<const uint32_t> now = split.Positions(u);
  const size_t at = now.data() - split.order.data() + kRowsAhead;
  const size_t end = std::min(at + now.size(), split.order.size());
  for (size_t i = at; i < end; ++i) {
    Prefetch(rows + split.order[i] * dim, 4 * dim);
  }
}

// ---- Writing ----------------------------------------------------------------

// Floats of the caller's row `position`: dim, or fewer at a tensor's end.
size_t RowFloats(size_t floats, uint32_t dim, uint32_t position) {
  return std::min<size_t>(dim, floats - size_t{position} * dim);
}

void AddTo(float* sum, const float* row, size_t floats) {
  for (size_t i = 0; i < floats; ++i) sum[i] += row[i];
}

// The keys of the sections, one list behind the other. What is too short to go
// as a hash needs no memory.
using KeyList = absl::InlinedVector<Key, kKeyListKeysMin>;
KeyList ListKeys(const Outgoing& out) {
  const Call& call = *out.call;
  size_t count = 0;
  for (const Outgoing::Section& section : out.sections) {
    const Parcel& parcel = call.parcels[section.parcel];
    count += parcel.end - parcel.begin;
  }
  KeyList keys(count);
  Key* next = keys.data();
  for (const Outgoing::Section& section : out.sections) {
    const Parcel& parcel = call.parcels[section.parcel];
    if (parcel.begin == parcel.end) continue;
    const Part& part = call.parts[parcel.part];
    const Split& split = part.split();
    for (uint32_t u = parcel.begin; u < parcel.end; ++u) {
      *next++ = part.KeyAt(split.First(u));
    }
  }
  return keys;
}

// Whether the section's list goes as its hash, and as which.
std::optional<Hash128> HashToSend(std::span<const Key> list, bool again,
                                  SentLists& sent) {
  if (list.size() < kKeyListKeysMin || list.size() > kKeyListKeysMax) return {};
  const Hash128 hash = HashBytes128(list.data(), list.size_bytes());
  if (!sent.GoesAsHash(hash, again)) return {};
  return hash;
}

// Rows of the caller's as they are sent: filled up with zeros at a tensor's
// end, those of equal keys summed.
class RowWriter {
 public:
  RowWriter(const Codec& codec, uint32_t dim)
      : codec_(codec), dim_(dim), row_bytes_(codec.row_bytes(dim)) {}

  uint8_t* Write(std::span<const float> rows,
                 std::span<const uint32_t> positions, uint64_t seed,
                 uint8_t* out) {
    codec_.encode(RowOf(rows, positions), dim_, seed, out);
    return out + row_bytes_;
  }

 private:
  // Nearly always a row as it lies in the caller's memory.
  const float* RowOf(std::span<const float> rows,
                     std::span<const uint32_t> positions) {
    const float* first = rows.data() + size_t{positions[0]} * dim_;
    const size_t floats = RowFloats(rows.size(), dim_, positions[0]);
    if (floats == dim_ && positions.size() == 1) return first;
    row_.assign(first, first + floats);
    row_.resize(dim_);
    for (uint32_t position : positions.subspan(1)) {
      AddTo(row_.data(), rows.data() + size_t{position} * dim_, dim_);
    }
    return row_.data();
  }

  const Codec& codec_;
  const uint32_t dim_;
  const size_t row_bytes_;
  std::vector<float> row_;
};

// Writes row `position` of `items`, unless they are empty.
template <typename T>
uint8_t* WriteState(std::span<const T> items, size_t width, size_t position,
                    uint8_t* out) {
  if (items.empty()) return out;
  std::memcpy(out, &items[position * width], width * sizeof(T));
  return out + width * sizeof(T);
}

void WriteValues(const Part& part, const Parcel& parcel,
                 const wire::SectionHeader& header, uint8_t* out) {
  if (part.form.has(wire::Form::kDelete)) return;
  std::memcpy(out, &part.lr_scale, part.form.prefix_bytes());
  out += part.form.prefix_bytes();
  const size_t dim = part.dim();
  const Split& split = part.split();
  if (part.feedback != nullptr) {
    for (uint32_t u = parcel.begin; u < parcel.end; ++u) {
      out = WriteState<uint8_t>(part.encoded, part.encoded_row_bytes,
                                split.First(u), out);
    }
    return;
  }
  RowWriter writer(*part.codec, part.dim());
  for (uint32_t u = parcel.begin; u < parcel.end; ++u) {
    PrefetchAhead(split, u, part.grads.data(), dim);
    const std::span<const uint32_t> positions = split.Positions(u);
    // What is sent as it is needs none.
    const uint64_t seed =
        part.codec->in_place
            ? 0
            : CodecSeed(header.session, header.seq, part.KeyAt(positions[0]));
    out = writer.Write(part.grads, positions, seed, out);
    out = WriteState(part.assigned.slots, part.slot_floats, positions[0], out);
    out = WriteState(part.assigned.counters, 1, positions[0], out);
    if (part.pulled.empty()) continue;
    out = writer.Write(part.pulled, positions.first(1), /*seed=*/0, out);
  }
}

// ---- Reading ----------------------------------------------------------------

// Gives consecutive runs of a rope's bytes, each in one piece.
class RopeReader {
 public:
  RopeReader(const Rope& rope, size_t offset)
      : rope_(rope),
        piece_(rope.pieces().data()),
        at_(offset),
        within_(offset) {}

  // The next bytes, which the rope must have: where they lie, or a copy of
  // those that straddle a seam. Valid until the next call.
  const uint8_t* Take(size_t size) {
    if (const uint8_t* bytes = Pass(size)) return bytes;
    seam_.resize(size);
    rope_.Copy(at_ - size, size, seam_.data());
    return seam_.data();
  }

  // The same, of which the first `wanted` are copied to `out`.
  void Read(size_t size, size_t wanted, void* out) {
    if (const uint8_t* bytes = Pass(size)) {
      std::memcpy(out, bytes, wanted);
    } else {
      rope_.Copy(at_ - size, wanted, out);
    }
  }

 private:
  // Where the next bytes lie; null: in several pieces.
  const uint8_t* Pass(size_t size) {
    while (within_ >= piece_->size) within_ -= piece_++->size;
    const uint8_t* bytes = piece_->data + within_;
    at_ += size;
    within_ += size;
    return within_ <= piece_->size ? bytes : nullptr;
  }

  const Rope& rope_;
  const Piece* piece_;
  size_t at_;      // from the rope's beginning
  size_t within_;  // from that of piece_; may be beyond its end
  std::vector<uint8_t> seam_;
};

// Reads one row of `items` to each of `positions`, unless they are empty.
template <typename T>
void TakeState(RopeReader& reader, size_t width,
               std::span<const uint32_t> positions, std::span<T> items) {
  if (items.empty()) return;
  const uint8_t* bytes = reader.Take(width * sizeof(T));
  for (const size_t position : positions) {
    std::memcpy(&items[position * width], bytes, width * sizeof(T));
  }
}

// Rows in `codec` are decoded into the caller's, whole or cut at a tensor's
// end.
void TakeRows(const Rope& rope, wire::ByteRange values, const Codec& codec,
              const Part& part, const Parcel& parcel) {
  RopeReader reader(rope, values.offset);
  const uint32_t dim = part.dim();
  const size_t row_bytes = codec.row_bytes(dim);
  const Split& split = part.split();
  std::vector<float> decoded;
  for (uint32_t u = parcel.begin; u < parcel.end; ++u) {
    PrefetchAhead(split, u, part.rows.data(), dim);
    const std::span<const uint32_t> positions = split.Positions(u);
    float* row = part.rows.data() + size_t{positions[0]} * dim;
    const size_t floats = RowFloats(part.rows.size(), dim, positions[0]);
    if (codec.in_place) {
      reader.Read(row_bytes, 4 * floats, row);
    } else {
      const uint8_t* bytes = reader.Take(row_bytes);
      if (floats < dim) decoded.resize(dim);
      codec.decode(bytes, dim, floats == dim ? row : decoded.data());
      if (floats < dim) std::copy_n(decoded.data(), floats, row);
    }
    TakeState(reader, part.slot_floats, positions, part.slots);
    TakeState(reader, 1, positions, part.counters);
    for (size_t i = 1; i < positions.size(); ++i) {
      std::memcpy(part.rows.data() + size_t{positions[i]} * dim, row,
                  4 * floats);
    }
  }
}

SectionResult Failed(absl::StatusCode code, Reason reason,
                     std::string message) {
  SectionResult result;
  result.header.code = static_cast<uint32_t>(code);
  result.header.reason = static_cast<uint32_t>(reason);
  result.message = std::move(message);
  result.answered = false;
  return result;
}

SectionResult ReadSection(const wire::ReplyView& reply,
                          const wire::SectionReplyView& section,
                          const Call& call, const Parcel& parcel) {
  SectionResult result;
  result.header = section.header;
  result.message = section.message;
  if (section.header.reason == static_cast<uint32_t>(Reason::kCodec) &&
      parcel.part != Parcel::kNoPart &&
      (!call.parts[parcel.part].form.plain() ||
       call.parts[parcel.part].feedback != nullptr)) {
    result.header.code =
        static_cast<uint32_t>(absl::StatusCode::kFailedPrecondition);
    result.message =
        "the server runs release 0.1.0, which lacks assign, delete, read, "
        "scan, compression and lr_scale; upgrade every server first";
  }
  if (section.header.code != 0) return result;
  if (section.header.shard != parcel.shard) {
    return Failed(
        absl::StatusCode::kInternal, Reason::kMalformed,
        absl::StrCat("the server answered for shard ", section.header.shard,
                     " instead of ", parcel.shard));
  }
  if (!parcel.is_pull) return result;
  const Part& part = call.parts[parcel.part];
  const size_t wanted = part.value_bytes() * (parcel.end - parcel.begin);
  if (section.values.size != wanted ||
      section.header.codec != (part.codec->id | part.form.bits())) {
    return Failed(
        absl::StatusCode::kInternal, Reason::kDimensions,
        absl::StrCat("the server answered a pull with ", section.values.size,
                     " bytes in codec ", section.header.codec, " instead of ",
                     wanted, " bytes in ", part.codec->name));
  }
  if (absl::Status crc = wire::CheckCrc(reply.rope, section); !crc.ok()) {
    return Failed(absl::StatusCode::kDataLoss, Reason::kChecksum,
                  "the rows were damaged on the way here");
  }
  TakeRows(reply.rope, section.values, *part.codec, part, parcel);
  return result;
}

// What the server is told. A pull that it makes wait for other workers it
// answers at its deadline, with whom it waits for; that should come before
// ours.
uint32_t ServerDeadlineMs(const Outgoing& out) {
  constexpr int64_t kAheadMs = 50;  // an answer's way on a busy machine
  int64_t ms = absl::ToInt64Milliseconds(out.timeout);
  if (!out.call->is_push) ms -= std::min(ms / 8, kAheadMs);
  return static_cast<uint32_t>(std::clamp<int64_t>(ms, 1, kDeadlineMaxMs));
}

}  // namespace

size_t ReplyBytes(const Outgoing& out) {
  // Its own fields and its seal: docs/formats/wire.md.
  constexpr size_t kFieldBytes = 2 * 9 + 5 + 5;
  const auto is_pull = [&out](const Outgoing::Section& section) {
    return out.call->parcels[section.parcel].is_pull;
  };
  const auto& sections = out.sections;
  if (std::none_of(sections.begin(), sections.end(), is_pull)) return 0;
  size_t bytes = kFieldBytes;
  for (const Outgoing::Section& section : sections)
    bytes += is_pull(section) ? out.call->parcels[section.parcel].bytes
                              : kSectionBytes;
  return bytes;
}

Message WriteRequest(const Outgoing& out, uint64_t id, uint64_t cluster_id,
                     SentLists& sent,
                     absl::FunctionRef<Buffer(size_t bytes)> make_block) {
  const Call& call = *out.call;
  const KeyList keys = ListKeys(out);
  const Key* next = keys.data();
  wire::RequestWriter writer(id, cluster_id, ServerDeadlineMs(out));
  for (const Outgoing::Section& section : out.sections) {
    const Parcel& parcel = call.parcels[section.parcel];
    const size_t rows = parcel.end - parcel.begin;
    if (parcel.is_pull) {
      writer.AddPull(section.header, rows);
    } else if (rows == 0) {
      writer.AddPush(section.header, 0, 0);
    } else {
      const Part& part = call.parts[parcel.part];
      writer.AddPush(section.header, rows,
                     part.form.prefix_bytes() + rows * part.value_bytes());
    }
    writer.SetKeys(next, HashToSend({next, rows}, section.again, sent));
    next += rows;
  }
  writer.Allocate(make_block(writer.ByteSize()));
  for (size_t s = 0; s < out.sections.size(); ++s) {
    const Parcel& parcel = call.parcels[out.sections[s].parcel];
    if (!parcel.is_pull && parcel.begin != parcel.end) {
      WriteValues(call.parts[parcel.part], parcel, out.sections[s].header,
                  writer.values(s));
    }
    writer.Seal(s);
  }
  return writer.Take();
}

SectionResults ReadReply(const wire::ReplyView& reply, const Claimed& claimed) {
  if (reply.code != 0) {
    SectionResult failed =
        Failed(static_cast<absl::StatusCode>(reply.code),
               static_cast<Reason>(reply.reason), reply.message);
    failed.header.retry_after_ms = reply.retry_after_ms;
    return SectionResults(claimed.parcels.size(), failed);
  }
  SectionResults results;
  results.reserve(claimed.parcels.size());
  size_t push = 0;
  size_t pull = 0;
  for (size_t i = 0; i < claimed.parcels.size(); ++i) {
    const Parcel& parcel = claimed.call->parcels[claimed.parcels[i]];
    const auto& sections = parcel.is_pull ? reply.pull : reply.push;
    size_t& next = parcel.is_pull ? pull : push;
    if (next >= sections.size()) {
      results.push_back(Failed(absl::StatusCode::kInternal, Reason::kMalformed,
                               "the server's reply lacks a section"));
      continue;
    }
    const wire::SectionReplyView& section = sections[next++];
    if (claimed.wanted[i]) {
      results.push_back(ReadSection(reply, section, *claimed.call, parcel));
    } else {
      results.emplace_back();
    }
  }
  return results;
}

}  // namespace paramo::client
