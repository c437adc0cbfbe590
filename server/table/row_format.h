// Converts the records of a table between their stored form and float32.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/codec/codec.h"
#include "common/update/initializer.h"
#include "server/table/row.h"
#include "server/table/table_config.h"
#include "server/table/value_format.h"

namespace paramo {

// A *wide* record has float32 values. It is the stored record itself unless the
// table has 16-bit storage. Records may be at any alignment unless they are
// said to be rows. Threads: one at a time.
class RowFormat {
 public:
  explicit RowFormat(const TableConfig& config);

  const RowLayout& stored() const { return stored_; }
  const RowLayout& wide() const { return wide_; }
  bool is_narrow() const { return storage_ != Storage::kF32; }

  // The value of a row in float32, valid until the next call.
  const float* Value(const std::byte* row) const {
    return is_narrow() ? Decode(row) : ValueOf(row);
  }

  // Writes the value of a key that has no row, in `codec`.
  void EncodeInitialValue(Key key, const Codec& codec, uint8_t* out) const;

  // Sets the value of a row, rounded to the nearest.
  void SetValue(const void* values, std::byte* row) const;
  void SetInitialValue(Key key, std::byte* row) const;

  // Returns a wide copy of a 16-bit row, valid until the next call.
  std::byte* Widen(const std::byte* row) const;

  // Stores a wide row in a 16-bit one, rounding stochastically by its key and
  // `lsn`. Returns false, and leaves `row` alone, if a value is out of range.
  bool Narrow(std::byte* wide, Lsn lsn, std::byte* row) const;

  // Append a stored record in full. A bare header, as a pending key has, gets
  // the initial value and zero slots.
  void AppendStored(absl::string_view record, std::string& out) const;
  void AppendWide(absl::string_view record, std::string& out) const;

  // Whether a stored record has neither a NaN nor an infinity.
  bool IsFinite(absl::string_view record) const;

 private:
  const float* Decode(const std::byte* row) const;
  const float* InitialValue(Key key) const;
  size_t slot_bytes() const {
    return stored_.record_bytes() - stored_.slots_offset();
  }

  const Storage storage_;
  const Codec& codec_;
  const RowLayout stored_;
  const RowLayout wide_;
  const Initializer initializer_;
  const uint64_t seed_;
  // Scratch, allocated at its first use.
  mutable std::vector<float> values_;
  mutable std::vector<uint8_t> halves_;
  mutable std::vector<uint64_t> wide_row_;
};

}  // namespace paramo
