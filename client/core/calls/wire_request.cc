#include "client/core/calls/wire_request.h"

#include <algorithm>
#include <cstring>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/calls/refresh.h"
#include "client/core/calls/rope_reader.h"
#include "common/base/check.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/mem/prefetch.h"
#include "common/wire/bundle.h"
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

// Of a push's value block, or of a pull's answer.
size_t ValueBytes(const Call& call, const Slice& slice) {
  if (slice.begin == slice.end) return 0;
  const Part& part = call.parts[slice.part];
  return part.form.prefix_bytes() +
         (slice.end - slice.begin) * part.value_bytes();
}

size_t ValueBytes(const Call& call, std::span<const Slice> slices) {
  size_t bytes = 0;
  for (const Slice& slice : slices) bytes += ValueBytes(call, slice);
  return bytes;
}

// Calls visit(slice, returned_only) for each part of the parcel's section.
template <typename Visit>
void ForEachSlice(const Call& call, const Parcel& parcel, Visit visit) {
  for (const Slice& slice : call.SlicesOf(parcel)) visit(slice, false);
  for (const Slice& slice : call.ReturnedOnlyOf(parcel)) visit(slice, true);
}

// The size of a parcel's key block, in keys.
size_t KeyBlockWords(const Call& call, const Parcel& parcel) {
  size_t words =
      parcel.is_bundle()
          ? wire::DirectoryBytes(parcel.slices + parcel.returned_only) /
                sizeof(Key)
          : 0;
  ForEachSlice(call, parcel, [&](const Slice& slice, bool /*returned_only*/) {
    words += slice.end - slice.begin;
  });
  return words;
}

template <typename T>
uint8_t* Put(const T& value, uint8_t* out) {
  std::memcpy(out, &value, sizeof(value));
  return out + sizeof(value);
}

uint8_t* WriteDirectory(const Call& call, const Parcel& parcel, uint8_t* out) {
  out = Put(uint64_t{parcel.slices} + parcel.returned_only, out);
  ForEachSlice(call, parcel, [&](const Slice& slice, bool returned_only) {
    const Part& part = call.parts[slice.part];
    wire::BundleEntry entry;
    entry.table = part.handle->info.id;
    entry.table_version = part.version;
    entry.codec = part.codec->id | part.form.bits();
    entry.keys = slice.end - slice.begin;
    if (returned_only) {
      entry.flags = wire::kPartReturnedOnly;
    } else if (!parcel.is_pull) {
      entry.value_bytes = static_cast<uint32_t>(ValueBytes(call, slice));
    }
    if (!part.pulled.empty()) entry.flags |= wire::kFlagWithPulled;
    if (part.initial) entry.flags |= wire::kFlagInitial;
    out = Put(entry, out);
  });
  return out;
}

void WriteKeys(const Call& call, const Parcel& parcel, uint8_t* out) {
  if (parcel.begin == parcel.end) return;
  if (parcel.is_bundle()) out = WriteDirectory(call, parcel, out);
  ForEachSlice(call, parcel, [&](const Slice& slice, bool /*returned_only*/) {
    const Part& part = call.parts[slice.part];
    const Split& split = part.split();
    if (split.in_order && !part.keys.empty()) {
      const size_t bytes = (slice.end - slice.begin) * sizeof(Key);
      std::memcpy(out, &part.keys[slice.begin], bytes);
      out += bytes;
      return;
    }
    for (uint32_t u = slice.begin; u < slice.end; ++u) {
      out = Put(part.KeyAt(split.First(u)), out);
    }
  });
}

// Whether the slice's rows lie in the caller's `floats` as they travel.
bool TravelsAsItLies(const Part& part, const Slice& slice, size_t floats) {
  return part.split().in_order && part.codec->in_place &&
         part.value_bytes() == part.dim() * sizeof(float) &&
         size_t{slice.end} * part.dim() <= floats;
}

// Each slice of a bundle is a short run of another table's memory.
[[gnu::always_inline]] inline void PrefetchNextSlice(const Call& call,
                                                     const Parcel& parcel,
                                                     const Slice& slice) {
  if (&slice == &call.SlicesOf(parcel).back()) return;
  const Slice& next = (&slice)[1];
  const Part& part = call.parts[next.part];
  const std::span<const float> rows = part.is_pull ? part.rows : part.grads;
  const size_t dim = part.dim();
  if (!part.split().in_order || next.end * dim > rows.size()) return;
  Prefetch(&rows[next.begin * dim], (next.end - next.begin) * dim * 4);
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

void WriteValues(const Part& part, const Slice& slice,
                 const wire::SectionHeader& header, uint8_t* out) {
  if (part.form.has(wire::Form::kDelete)) return;
  std::memcpy(out, &part.lr_scale, part.form.prefix_bytes());
  out += part.form.prefix_bytes();
  const size_t dim = part.dim();
  const Split& split = part.split();
  if (part.feedback != nullptr) {
    for (uint32_t u = slice.begin; u < slice.end; ++u) {
      out = WriteState<uint8_t>(part.encoded, part.encoded_row_bytes,
                                split.First(u), out);
    }
    return;
  }
  if (TravelsAsItLies(part, slice, part.grads.size())) {
    std::memcpy(out, &part.grads[slice.begin * dim],
                (slice.end - slice.begin) * dim * sizeof(float));
    return;
  }
  RowWriter writer(*part.codec, part.dim());
  for (uint32_t u = slice.begin; u < slice.end; ++u) {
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
void TakeRows(RopeReader& reader, const Part& part, const Slice& slice) {
  const Codec& codec = *part.codec;
  const uint32_t dim = part.dim();
  const size_t row_bytes = codec.row_bytes(dim);
  if (TravelsAsItLies(part, slice, part.rows.size())) {
    const size_t bytes = (slice.end - slice.begin) * row_bytes;
    return reader.Read(bytes, bytes, &part.rows[size_t{slice.begin} * dim]);
  }
  const Split& split = part.split();
  std::vector<float> decoded;
  for (uint32_t u = slice.begin; u < slice.end; ++u) {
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
                          const Call& call, uint32_t index) {
  const Parcel& parcel = call.parcels[index];
  SectionResult result;
  result.header = section.header;
  result.message = section.message;
  result.parts = section.parts;
  if (std::ranges::any_of(section.parts, [&](const wire::PartReply& part) {
        return part.index >= parcel.slices;
      })) {
    return Failed(absl::StatusCode::kInternal, Reason::kMalformed,
                  "the server answered for a part that was not sent");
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
  const size_t wanted = ValueBytes(call, call.SlicesOf(parcel));
  const uint32_t codec = parcel.is_bundle() ? wire::kBundleCodec
                                            : part.codec->id | part.form.bits();
  const bool is_refresh =
      part.refreshes && call.progress[index].refresh_base.has_value();
  if ((!is_refresh && section.values.size != wanted) ||
      section.header.codec != codec) {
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
  NoteVersions(call, parcel, section.header);
  if (is_refresh) {
    if (TakeChangedRows(reply.rope, section, call, parcel)) return result;
    return Failed(absl::StatusCode::kInternal, Reason::kDimensions,
                  "the rows in the server's response do not match its bitmap");
  }
  RopeReader reader(reply.rope, section.values.offset);
  for (const Slice& slice : call.SlicesOf(parcel)) {
    PrefetchNextSlice(call, parcel, slice);
    TakeRows(reader, call.parts[slice.part], slice);
  }
  return result;
}

// What the server is told. A pull that it makes wait for other workers it
// answers at its deadline, with whom it waits for; that should come before
// ours.
uint32_t ServerDeadlineMs(const Outgoing& out) {
  constexpr int64_t kAheadMs = 50;  // an answer's way on a busy machine
  int64_t ms = absl::ToInt64Milliseconds(out.timeout);
  if (!out.call->is_push) ms -= std::min(ms / 8, kAheadMs);
  if (out.call->pull_promise.has_value() && ReplyBytes(out) > 0) {
    ms = std::min(ms / 2, absl::ToInt64Milliseconds(out.call->hold));
  }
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
                     absl::FunctionRef<Buffer(size_t bytes)> make_block) {
  const Call& call = *out.call;
  const auto for_each_section = [&](auto visit) {
    for (const bool pulls : {false, true}) {
      for (const Outgoing::Section& section : out.sections) {
        if (section.returned) break;
        const Parcel& parcel = call.parcels[section.parcel];
        if (parcel.is_pull == pulls) visit(section.header, parcel);
      }
    }
  };
  wire::RequestWriter writer(id, cluster_id, ServerDeadlineMs(out));
  for_each_section([&](const wire::SectionHeader& header,
                       const Parcel& parcel) {
    const size_t words = KeyBlockWords(call, parcel);
    if (parcel.is_pull) {
      writer.AddPull(header, words);
    } else {
      writer.AddPush(header, words, ValueBytes(call, call.SlicesOf(parcel)));
    }
  });
  writer.Allocate(make_block(writer.ByteSize()));
  size_t s = 0;
  for_each_section(
      [&](const wire::SectionHeader& header, const Parcel& parcel) {
        WriteKeys(call, parcel, writer.keys(s));
        if (!parcel.is_pull && parcel.begin != parcel.end) {
          uint8_t* values = writer.values(s);
          for (const Slice& slice : call.SlicesOf(parcel)) {
            PrefetchNextSlice(call, parcel, slice);
            WriteValues(call.parts[slice.part], slice, header, values);
            values += ValueBytes(call, slice);
          }
        }
        writer.Seal(s++);
      });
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
      results.push_back(
          ReadSection(reply, section, *claimed.call, claimed.parcels[i]));
    } else {
      results.emplace_back();
    }
  }
  return results;
}

}  // namespace paramo::client
