#include "server/shard/rows/pulled_rows.h"

#include <cstring>
#include <numeric>
#include <vector>

#include "absl/container/inlined_vector.h"
#include "server/shard/rounds/closed_round.h"

namespace paramo {
namespace {

using RowLookups = absl::InlinedVector<RowLookup, 64>;

// The keys of a refresh that must be looked up. If only the round has changed a
// table, those are the keys that the two share. A part's entries in both
// vectors begin at its offset among the section's keys.
struct RefreshCandidates {
  RefreshCandidates(absl::Span<const PulledPart> parts, size_t key_count,
                    std::optional<Lsn> since, ClosedRound* round)
      : indices(key_count), keys(key_count) {
    lookups.reserve(parts.size());
    size_t offset = 0;
    for (const auto& [part, table] : parts) {
      uint32_t* own = &indices[offset];
      const size_t shared =
          round == nullptr ? 0 : round->Select(part->table(), part->keys, own);
      if (!part->form().plain()) {
        lookups.push_back(table->ToRead({}));  // GatherState finds its rows
      } else if (ReadsOnlyFromRound({part, table}, since, round)) {
        for (size_t i = 0; i < shared; ++i)
          keys[offset + i] = part->keys[own[i]];
        lookups.push_back(table->ToRead({&keys[offset], shared}));
      } else {
        std::iota(own, own + part->keys.size(), 0);
        lookups.push_back(table->ToRead(part->keys));
      }
      offset += part->keys.size();
    }
  }

  std::vector<uint32_t> indices;  // within the part
  std::vector<Key> keys;
  RowLookups lookups;  // one for each part
};

}  // namespace

bool ReadsOnlyFromRound(const PulledPart& part, std::optional<Lsn> since,
                        const ClosedRound* round) {
  if (!since.has_value() || !part.part->form().plain()) return false;
  return *since >= (round == nullptr ? part.table->newest_lsn()
                                     : round->NewestLsnBefore(*part.table));
}

void CopyPulledRows(const SectionTask& pull, absl::Span<const PulledPart> parts,
                    ClosedRound* round) {
  if (round != nullptr) {
    std::vector<uint32_t> shared(pull.keys.size());
    for (const auto& [part, table] : parts) {
      round->Select(part->table(), part->keys, shared.data());
    }
    round->ApplySelected();
  }
  RowLookups lookups;
  lookups.reserve(parts.size());
  for (const auto& [part, table] : parts) {
    if (part->form().plain()) lookups.push_back(table->ToRead(part->keys));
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

size_t CopyChangedRows(SectionTask& pull, absl::Span<const PulledPart> parts,
                       std::optional<Lsn> since, ClosedRound* round) {
  size_t key_count = 0;
  for (const auto& [part, table] : parts) key_count += part->keys.size();
  const RefreshCandidates candidates(parts, key_count, since, round);
  if (round != nullptr) round->ApplySelected();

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
