// Tells which stored runs hold the current copy of each record in memory.
//
// A generation is a group of consecutive runs, about a sixteenth of the table
// shard. Each record has a one-byte tag that names a generation. Writing a
// record moves it to the newest generation, which is open. Once the oldest
// generation has no records, its runs are obsolete.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "server/table/memory/zeroed_array.h"

namespace paramo {

struct RunSet;

// The two kinds of record in memory.
enum class RecordPart { kRows, kStubs };

struct RecordSlot {
  RecordPart part;
  uint32_t number;
};

struct GenerationSize {
  uint64_t run_bytes = 0;
  uint64_t live_bytes = 0;  // of the records that must be written again
};

// Invariant: the stored copy of a clean record is in the generation of its tag,
// or in a newer one. Merges keep this true, because a merged run has the
// sequence number of its newest input. Evicted records have no tag, so no
// generation may be retired while there are any.
//
// Threads: one at a time.
class Generations {
 public:
  Generations(size_t row_bytes, size_t stub_bytes)
      : record_bytes_{row_bytes, stub_bytes} {}

  // Divides the runs into generations, before any record is noted.
  void Load(const RunSet& runs);

  // The record was read from the run with this sequence number; 0 if unknown.
  void NoteRead(RecordSlot slot, uint64_t sequence);
  void NoteWritten(RecordSlot slot);
  void NoteRemoved(RecordSlot slot);
  void NoteMoved(RecordSlot from, uint32_t to);

  // These begin a new generation after `runs`. No record may be in flush.
  void Close(const RunSet& runs);
  void CloseIfLarge(const RunSet& runs, uint64_t table_bytes);
  size_t closed() const { return closed_.size(); }

  // Of the closed generations, oldest first. A generation whose runs were
  // merged into those of the next counts as a part of the next.
  std::vector<GenerationSize> ListSizes(const RunSet& runs) const;

  // Removes the oldest generation if it is closed and has no records.
  bool TryRetire();
  // The runs up to this sequence number belong to retired generations.
  uint64_t retired_up_to() const { return retired_up_to_; }
  // The record's stored copy is in no run up to this sequence number.
  uint64_t SequenceBefore(RecordSlot slot) const;

  // A record of the oldest generation, which must be closed. Returns nothing
  // once it has passed `looks` tags, which it counts down.
  std::optional<RecordSlot> FindOldest(size_t& looks);

  size_t bytes() const { return tags_[0].bytes() + tags_[1].bytes(); }

 private:
  using Counts = std::array<uint32_t, 2>;  // by RecordPart
  struct Closed {
    uint64_t last_sequence;
    Counts records;
  };

  // An age is an index in closed_, or its size for the open generation.
  std::optional<size_t> AgeOf(RecordSlot slot) const;
  uint8_t TagOf(size_t age) const;
  Counts& CountsOf(size_t age);
  uint64_t SequenceBefore(size_t age) const;
  void Add(RecordSlot slot, size_t age);

  const std::array<size_t, 2> record_bytes_;
  std::array<ZeroedArray<uint8_t>, 2> tags_;  // by number; 0: none
  std::vector<Closed> closed_;                // oldest first
  Counts open_ = {};
  uint64_t retired_ = 0;
  uint64_t retired_up_to_ = 0;
  size_t hand_ = 0;  // where FindOldest continues
};

}  // namespace paramo
