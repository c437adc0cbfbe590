#include "server/table/row_format.h"

#include <cstring>

#include "common/base/random.h"
#include "common/store/runs/record.h"
#include "common/update/finite.h"

namespace paramo {
namespace {

uint8_t* ValueBytes(std::byte* row) {
  return reinterpret_cast<uint8_t*>(row + RowLayout::value_offset());
}
const uint8_t* ValueBytes(const void* record) {
  return static_cast<const uint8_t*>(record) + RowLayout::value_offset();
}

std::byte* Extend(std::string& out, size_t bytes) {
  out.resize(out.size() + bytes);
  return reinterpret_cast<std::byte*>(out.data() + out.size() - bytes);
}

}  // namespace

RowFormat::RowFormat(const TableConfig& config)
    : storage_(config.storage),
      codec_(CodecOf(storage_)),
      stored_(config.dim, config.SlotFloats(), is_narrow() ? 2 : sizeof(float)),
      wide_(config.dim, config.SlotFloats()),
      initializer_(config.initializer),
      seed_(config.seed) {}

const float* RowFormat::Decode(const std::byte* row) const {
  values_.resize(wide_.dim());
  codec_.decode(ValueBytes(row), wide_.dim(), values_.data());
  return values_.data();
}

// Rounded as a new row's value is.
const float* RowFormat::InitialValue(Key key) const {
  const uint32_t dim = wide_.dim();
  values_.resize(dim);
  initializer_.Fill(seed_, key, values_.data(), dim);
  if (is_narrow()) {
    halves_.resize(stored_.value_bytes());
    codec_.encode(values_.data(), dim, /*seed=*/0, halves_.data());
    codec_.decode(halves_.data(), dim, values_.data());
  }
  return values_.data();
}

void RowFormat::EncodeInitialValue(Key key, const Codec& codec,
                                   uint8_t* out) const {
  if (codec.in_place && !is_narrow()) {
    return initializer_.Fill(seed_, key, out, wide_.dim());
  }
  codec.encode(InitialValue(key), wide_.dim(), /*seed=*/0, out);
}

void RowFormat::SetValue(const void* values, std::byte* row) const {
  if (!is_narrow()) {
    std::memcpy(ValueBytes(row), values, wide_.value_bytes());
    return;
  }
  // An odd number of values is followed by padding, which checksums cover.
  std::memset(row + stored_.slots_offset() - 2, 0, 2);
  codec_.encode(static_cast<const float*>(values), wide_.dim(), /*seed=*/0,
                ValueBytes(row));
}

void RowFormat::SetInitialValue(Key key, std::byte* row) const {
  if (is_narrow()) return SetValue(InitialValue(key), row);
  initializer_.Fill(seed_, key, ValueBytes(row), wide_.dim());
}

std::byte* RowFormat::Widen(const std::byte* row) const {
  wide_row_.resize(wide_.stride() / sizeof(uint64_t));
  auto* wide = reinterpret_cast<std::byte*>(wide_row_.data());
  std::memcpy(wide, row, sizeof(RowHeader));
  codec_.decode(ValueBytes(row), wide_.dim(), ValueOf(wide));
  std::memcpy(wide + wide_.slots_offset(), row + stored_.slots_offset(),
              slot_bytes());
  return wide;
}

bool RowFormat::Narrow(std::byte* wide, Lsn lsn, std::byte* row) const {
  if (!FitsStorage(storage_, ValueOf(wide), wide_.dim())) return false;
  const uint64_t seed = Mix64(Mix64(seed_ ^ Mix64(HeaderOf(wide).key)) + lsn);
  RoundStochastically(storage_, seed, ValueOf(wide), wide_.dim());
  std::memcpy(row, wide, sizeof(RowHeader));
  SetValue(ValueOf(wide), row);
  std::memcpy(row + stored_.slots_offset(), wide + wide_.slots_offset(),
              slot_bytes());
  return true;
}

void RowFormat::AppendStored(absl::string_view record, std::string& out) const {
  if (record.size() != sizeof(RowHeader)) {
    out.append(record.data(), record.size());
    return;
  }
  std::byte* full = Extend(out, stored_.record_bytes());
  std::memcpy(full, record.data(), sizeof(RowHeader));
  SetInitialValue(RecordKey(record), full);
}

void RowFormat::AppendWide(absl::string_view record, std::string& out) const {
  if (!is_narrow()) return AppendStored(record, out);
  const bool bare = record.size() == sizeof(RowHeader);
  std::byte* full = Extend(out, wide_.record_bytes());
  std::memcpy(full, record.data(), sizeof(RowHeader));
  std::memcpy(ValueBytes(full),
              bare ? InitialValue(RecordKey(record))
                   : Decode(reinterpret_cast<const std::byte*>(record.data())),
              wide_.value_bytes());
  if (bare) return;
  std::memcpy(full + wide_.slots_offset(),
              record.data() + stored_.slots_offset(), slot_bytes());
}

bool RowFormat::IsFinite(absl::string_view record) const {
  return codec_.finite(ValueBytes(record.data()), wide_.dim()) &&
         AllFinite(reinterpret_cast<const float*>(record.data() +
                                                  stored_.slots_offset()),
                   slot_bytes() / sizeof(float));
}

}  // namespace paramo
