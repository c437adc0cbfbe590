// Copies the rows of a pull to its response, with one RowFinder for all tables.
#pragma once

#include <optional>
#include <span>

#include "server/shard/section_task.h"
#include "server/table/table_shard.h"

namespace paramo {

class ClosedRound;

// A part of a pull. None of the rows that it reads is evicted.
struct PulledPart {
  const TablePart* part;
  const TableShard* table;
};

// Whether a refresh of `part` reads no rows but those that `round` changes.
// `round` may be null.
bool ReadsOnlyFromRound(const PulledPart& part, std::optional<Lsn> since,
                        const ClosedRound* round);

// `round` may be null. The rows that it has for these keys are applied first.
void CopyPulledRows(const SectionTask& pull, std::span<const PulledPart> parts,
                    ClosedRound* round);

// The same for all parts of a refresh (docs/formats/wire.md): writes the bitmap
// and the rows that may have changed after record `since`, or all rows if there
// is none. Sets pull.out_bytes, and returns the number of rows.
size_t CopyChangedRows(SectionTask& pull, std::span<const PulledPart> parts,
                       std::optional<Lsn> since, ClosedRound* round);

}  // namespace paramo
