#include "server/shard/rows/pulled_rows.h"

#include <algorithm>
#include <cstring>
#include <numeric>
#include <span>

#include "absl/container/fixed_array.h"
#include "absl/container/inlined_vector.h"
#include "server/shard/rounds/closed_round.h"

namespace paramo {
namespace {

using RowLookups = absl::InlinedVector<RowLookup, 64>;
// The share of a shard in a usual step fits on the stack, which is in the
// cache: 1,024 keys x 16 B = 16 KiB for a refresh.
template <typename T>
using PerKey = absl::FixedArray<T, 1024>;

size_t CountKeys(std::span<const PulledPart> parts) {
  size_t count = 0;
  for (const auto& [part, table] : parts) count += part->keys.size();
  return count;
}

// Writes the places of all parts' keys in the round.
void SelectInRound(std::span<const PulledPart> parts, ClosedRound& round,
                   uint32_t* places) {
  for (const auto& [part, table] : parts) {
    round.Select(part->table(), part->keys, places);
    places += part->keys.size();
  }
}

// The keys of a refresh that must be looked up, after it has applied the
// round's rows. If only the round has changed a table, those are the keys that
// the two share. A part's entries in the vectors begin at its offset among the
// section's keys.
struct RefreshCandidates {
  RefreshCandidates(std::span<const PulledPart> parts, size_t key_count,
                    std::optional<Lsn> since, ClosedRound* round)
      : indices(key_count), keys(key_count), known(key_count) {
    static_assert(RoundMean::kNone == kNoRow);
    if (round != nullptr) {
      SelectInRound(parts, *round, known.data());
    } else {
      std::ranges::fill(known, RoundMean::kNone);
    }
    lookups.reserve(parts.size());
    size_t offset = 0;
    for (const auto& [part, table] : parts) {
      std::span<const Key> wanted = part->keys;
      if (!part->form().plain()) {
        wanted = {};  // GatherState finds its rows
      } else if (ReadsOnlyFromRound({part, table}, since, round)) {
        wanted = KeepShared(part->keys, offset);
      } else {
        std::iota(indices.data() + offset,
                  indices.data() + offset + wanted.size(), 0);
      }
      lookups.push_back(table->ToRead(wanted, known.data() + offset));
      offset += part->keys.size();
    }
    if (round != nullptr) round->ApplySelected(std::span(known));
  }

  // Moves the entries of the keys that have a place to the front of their part.
  std::span<const Key> KeepShared(std::span<const Key> all, size_t offset) {
    size_t end = offset;
    for (size_t i = 0; i < all.size(); ++i) {
      const uint32_t place = known[offset + i];
      indices[end] = i;
      keys[end] = all[i];
      known[end] = place;
      end += place != RoundMean::kNone ? 1 : 0;
    }
    return {keys.data() + offset, end - offset};
  }

  PerKey<uint32_t> indices;  // within the part
  PerKey<Key> keys;
  PerKey<uint32_t> known;  // places, and in the end row numbers
  RowLookups lookups;      // one for each part
};

}  // namespace

bool ReadsOnlyFromRound(const PulledPart& part, std::optional<Lsn> since,
                        const ClosedRound* round) {
  if (!since.has_value() || !part.part->form().plain()) return false;
  return *since >= (round == nullptr ? part.table->newest_lsn()
                                     : round->NewestLsnBefore(*part.table));
}

void CopyPulledRows(const SectionTask& pull, std::span<const PulledPart> parts,
                    ClosedRound* round) {
  PerKey<uint32_t> known(round != nullptr ? CountKeys(parts) : 0);
  if (round != nullptr) {
    SelectInRound(parts, *round, known.data());
    round->ApplySelected(std::span(known));
  }
  RowLookups lookups;
  lookups.reserve(parts.size());
  size_t offset = 0;
  for (const auto& [part, table] : parts) {
    if (part->form().plain()) {
      lookups.push_back(table->ToRead(
          part->keys, known.empty() ? nullptr : known.data() + offset));
    }
    offset += part->keys.size();
  }
  RowFinder finder(lookups);
  for (const PulledPart& pulled : parts) {
    const TablePart& part = *pulled.part;
    if (!part.form().plain()) {
      pulled.table->GatherState(part.keys, part.form(),
                                [&](size_t i) { return pull.OutOf(part, i); });
    } else if (pull.outs.empty()) {
      pulled.table->Gather(part.keys, pull.OutOf(part, 0), *part.codec, finder);
    } else {
      pulled.table->Gather(part.keys, pull.outs.data(), *part.codec);
    }
  }
}

size_t CopyChangedRows(SectionTask& pull, std::span<const PulledPart> parts,
                       std::optional<Lsn> since, ClosedRound* round) {
  const size_t key_count = CountKeys(parts);
  const RefreshCandidates candidates(parts, key_count, since, round);

  pull.out_bytes = wire::RefreshBitmapBytes(key_count);
  std::memset(pull.out, 0, pull.out_bytes);
  RowFinder finder(candidates.lookups);
  size_t offset = 0, rows = 0;
  for (size_t p = 0; p < parts.size(); ++p) {
    const TablePart& part = *parts[p].part;
    const TableShard& table = *parts[p].table;
    uint8_t* out = pull.out + pull.out_bytes;
    const auto mark = [&](size_t i) {
      pull.out[(offset + i) / 8] |= 1U << ((offset + i) % 8);
      pull.out_bytes += part.row_bytes;
      ++rows;
    };
    if (!part.form().plain()) {
      table.GatherState(part.keys, part.form(), [&](size_t i) {
        mark(i);
        return out + i * part.row_bytes;
      });
    } else if (since.has_value()) {
      table.GatherChanged(
          candidates.lookups[p].keys, *since, out, *part.codec, finder,
          [&](size_t i) { mark(candidates.indices[offset + i]); });
    } else {
      table.Gather(part.keys, out, *part.codec, finder);
      for (size_t i = 0; i < part.keys.size(); ++i) mark(i);
    }
    offset += part.keys.size();
  }
  return rows;
}

}  // namespace paramo
